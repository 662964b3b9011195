"""The command line."""

import argparse
import pathlib
import random

import mistakes
import nemesis
import workers
from cluster import REPLICAS

GROUP_PROTOCOLS = ["classic", "cooperative", "static", "consumer"]
DEFAULT_WORKERS = [*workers.KINDS, "librdkafka:transact", "librdkafka:copy"]


def parse(description):
    parser = argparse.ArgumentParser(
        prog="scripts/check-queue", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("quipu", type=pathlib.Path, help="the program")
    add("--jars", type=pathlib.Path, required=True, help=argparse.SUPPRESS)
    add("--minutes", type=float, default=5, help="time with faults (default: %(default)s)")
    add("--seed", type=int, default=random.randrange(10**6), help="repeats the choices of a run, but not its timing")
    add("--group", choices=GROUP_PROTOCOLS, help="protocol of the copiers' group (default: chosen by the seed)")
    add("--pool", type=int, default=3, help="transactional producers of each copier (default: %(default)s)")
    add("--nodes", type=int, default=REPLICAS, help="with more than %(default)s, nodes are also drained (default: %(default)s)")
    add("--partitions", type=int, default=4, help="of the input, and of the output (default: %(default)s)")
    add("--rate", type=int, default=50, help="records a second of each worker that produces (default: %(default)s)")
    add("--padding", type=int, default=0, help="most further bytes in a record (default: %(default)s)")
    add_list(parser, "--workers", workers.KINDS, "each, and a second transact and copy with librdkafka")
    add_list(parser, "--faults", nemesis.ALL_FAULTS, "all that the cluster has to survive")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a further setting of the nodes")
    add("--patience", type=float, default=120, help="longest wait for the workers, in seconds (default: %(default)s)")
    descriptions = "; ".join(f"{name}: {mistake.description}" for name, mistake in mistakes.MISTAKES.items())
    add("--mistake", choices=mistakes.MISTAKES, metavar="NAME", help=f"a short run that has to fail. {descriptions}")
    add("--self-test", action="store_true", help="runs each mistake, and passes if the checks notice all of them")
    add("--trace", metavar="CONTEXTS", help="lets the clients log more: librdkafka these contexts, such as eos,msg")
    add("--keep", action="store_true", help="keeps the history and the logs of a run that passes too")
    options = parser.parse_args()

    options.group = options.group or GROUP_PROTOCOLS[options.seed % len(GROUP_PROTOCOLS)]
    options.workers = options.workers or DEFAULT_WORKERS
    options.faults = options.faults or nemesis.DEFAULT_FAULTS + (nemesis.DRAINS if options.nodes > REPLICAS else [])
    options.quipu = options.quipu.resolve()
    if options.nodes < REPLICAS:
        parser.error(f"--nodes {options.nodes}: expected at least {REPLICAS}")
    copiers = [kind for kind in options.workers if kind.endswith(":copy")]
    if options.partitions < len(copiers):
        parser.error(f"--partitions {options.partitions}: expected at least one for each of the {len(copiers)} copiers")
    return options


def add_list(parser, flag, names, default):
    parser.add_argument(flag, nargs="+", choices=names, metavar="NAME", help=f"some of: {', '.join(names)} (default: {default})")


def with_mistake(options, name):
    """Returns the options for a short run in which the mistake has an effect."""
    mistake = mistakes.MISTAKES[name]
    changes = {"mistake": name, "workers": mistakes.WORKERS, "faults": mistake.faults, "minutes": mistake.minutes}
    # Some workers never recover from a mistake, so a long wait for them is of no use.
    changes["patience"] = 20
    return argparse.Namespace(**(vars(options) | changes))
