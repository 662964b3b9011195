# Every way to build, run and test Quipu. `make` alone lists them.
#
# All targets use scripts/cargo, which compiles RocksDB once for all checkouts.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

MINUTES ?= 60
PREFIX ?= $(HOME)/.local
CARGO := scripts/cargo
TARGET := $(or $(CARGO_TARGET_DIR),target)
QUIPU := $(TARGET)/release/quipu
QUIPU_POSTGRES := $(TARGET)/release/quipu-postgres

.PHONY: help
help: ## list these targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | awk -F'\t' '{ printf "  make %-14s %s\n", $$1, $$2 }'

.PHONY: demo
demo: build ## run three nodes, kill the leader, delete a disk, and verify every record
	"$(QUIPU)" demo $(DEMO)

.PHONY: demo-cache
demo-cache: build ## kill a cache of 200 MB, delete its disk, and watch it resync
	$(CARGO) build --release --bin quipu --example cache
	scripts/demo-cache "$(QUIPU)" "$(TARGET)/release/examples/cache"

.PHONY: demo-backup
demo-backup: build ## back a cluster up, destroy all three nodes, restore, and compare
	scripts/demo-backup "$(QUIPU)"

.PHONY: demo-locks
demo-locks: build ## run a lock service that is its own cluster, and kill its leader
	$(CARGO) build --release --bin quipu --bin quipu-locks
	scripts/demo-locks "$(QUIPU)" "$(TARGET)/release/quipu-locks"

.PHONY: demo-postgres
demo-postgres: build ## destroy a PostgreSQL primary under load, rebuild it from Quipu, and compare the commits
	@QUIPU_REQUIRE_POSTGRES=1 scripts/set-up postgresql
	$(CARGO) build --release --bin quipu --bin quipu-postgres
	scripts/demo-postgres "$(QUIPU)" "$(QUIPU_POSTGRES)"

.PHONY: demo-logs
demo-logs: build ## ship log files through Quipu into Elasticsearch, kill a node, and count the lines
	scripts/demo-logs "$(QUIPU)"

.PHONY: test
test: set-up ## run every test, or with NAMES="a b" those whose names contain a or b
	@scripts/set-up postgresql
	@scripts/set-up chromium
	@scripts/set-up minio
	scripts/test $(NAMES)

.PHONY: test-kafka
test-kafka: build ## test with Kafka's clients and tools: all, or those in NAMES, such as "kcat connect:kill"
	tests/kafka/run "$(QUIPU)" $(NAMES)

.PHONY: install
install: optimized ## install an optimized quipu and quipu-postgres, man pages and completions under PREFIX (default: ~/.local)
	scripts/install "$(TARGET)/dist/quipu" "$(PREFIX)"

.PHONY: install-pgo
install-pgo: set-up ## the same with profile-guided optimization: less CPU time, and a second build
	quipu=$$(scripts/profile-guided quipu) && scripts/install "$$quipu" "$(PREFIX)"

.PHONY: simulate
simulate: set-up ## run new seeds in the simulator for MINUTES (default: 60)
	@echo "The first optimized build of the simulator takes about 40 minutes on two cores."
	simulator=$$(scripts/profile-guided quipu-simulation) && "$$simulator" run --fresh --minutes $(MINUTES) --keep-going

.PHONY: check-history
check-history: set-up ## let Porcupine judge real nodes under kills, pauses, partitions and power loss, in ROUNDS (default: 10)
	$(CARGO) build --release --workspace --bin quipu --example record_history
	scripts/check-history "$(TARGET)" $(ROUNDS)

.PHONY: fuzz
fuzz: set-up ## run the fuzz targets for MINUTES (default: 60)
	scripts/fuzz $$(($(MINUTES) * 60)) $(TARGETS)

.PHONY: ci
ci: ## run everything that has to pass before a change lands
	bash .ci/run

.PHONY: build
build: set-up ## build the quipu binary
	$(CARGO) build --release --bin quipu

.PHONY: bench
bench: optimized ## run a benchmark for developers, such as BENCH="failover --rounds 5" (default: list them)
	$(CARGO) build --profile dist --features quipu/cloud --bin quipu --bin quipu-bench
	"$(TARGET)/dist/quipu-bench" $(or $(BENCH),--help)

.PHONY: restart-bench
restart-bench: build ## measure how fast a node with 2 GiB serves again after SIGKILL
	scripts/restart-bench "$(QUIPU)"

.PHONY: bench-burst
bench-burst: optimized ## wake 10,000 logs at once on one core, beside another client's appends
	$(CARGO) build --profile dist --features quipu/cloud --bin quipu --bin quipu-bench
	scripts/bench-burst "$(TARGET)/dist/quipu"

.PHONY: bench-recovery
bench-recovery: optimized ## measure a move of 2 GiB, idle and beside appends, and a lost disk with 10,000 logs
	$(CARGO) build --profile dist --features quipu/cloud --bin quipu --bin quipu-bench
	scripts/bench-recovery "$(TARGET)/dist/quipu" move
	scripts/bench-recovery "$(TARGET)/dist/quipu" lost-disk

.PHONY: bench-postgres
bench-postgres: optimized ## compare Quipu with other standbys of PostgreSQL (options in BENCH, such as "--rounds 5")
	@QUIPU_REQUIRE_POSTGRES=1 scripts/set-up postgresql
	scripts/bench-postgres "$(TARGET)/dist/quipu" "$(TARGET)/dist/quipu-postgres" $(BENCH)

.PHONY: profile
profile: build ## draw a flame graph of three nodes during BENCH (default: "append")
	scripts/profile "$(QUIPU)" "$(TARGET)/profile.svg" $(BENCH)

.PHONY: optimized
optimized: set-up
	@echo "The first optimized build takes about 30 minutes on two cores."
	$(CARGO) build --profile dist --features quipu/cloud --bin quipu --bin quipu-postgres

.PHONY: set-up
set-up:
	@scripts/set-up
