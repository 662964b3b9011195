"""Sends the queries of the Grafana dashboard to a Prometheus, as Grafana would. tests/dashboard/run provides that server.

    queries.py ADDRESS check                 fails unless every query returns data, and every name in it exists
    queries.py ADDRESS check-mistakes        fails unless that check rejects each of some deliberate mistakes
    queries.py ADDRESS shows TITLE VALUE…    fails unless the series of this panel have these values, in rising order

Data alone does not prove that a query is right: `or`, `!=` and `by` all tolerate a name that does not exist. So each metric,
label and value of a label is also looked up by itself.
"""

import json
import math
import re
import sys
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

DASHBOARD = Path(__file__).resolve().parents[2] / "packaging/grafana/quipu.json"

# Ten scrapes of the test's Prometheus.
RATE_INTERVAL = "10s"
REQUEST_TIMEOUT_SECONDS = 30

SELECTOR = re.compile(r"(\w+)\{([^}]*)\}")
MATCHER = re.compile(r'(\w+)\s*[=!][=~]?\s*"([^"]*)"')
GROUPING = re.compile(r"\b(?:by|without|on|ignoring)\s*\(([^)]*)\)")
LABEL_IN_LEGEND = re.compile(r"\{\{(\w+)\}\}")
LABEL_VALUES = re.compile(r"label_values\((.+), (\w+)\)")
# A word that is not the name of a function.
BARE_WORD = re.compile(r"\b[a-zA-Z_]\w*\b(?!\s*\()")
KEYWORDS = {"and", "or", "unless", "bool"}

# Each mistake replaces a text in a panel. The last column is a part of the complaint that it has to cause.
MISTAKES = [
    ("Full disks", "quipu_space_low", "quipu_space_lov", "no metric quipu_space_lov"),
    ("State of each node", "quipu_ready", "quipu_redy", "no metric quipu_redy"),
    ("State of each node", "+ 1 or", "+ 1 or qipu_ready or", "qipu_ready is not restricted"),
    ("Rejected appends and reads", "reason!=", "raeson!=", "no series with raeson"),
    ("Closest limits", "|producers|", "|producer|", 'no series with resource="producer"'),
    ("Outages", "by (kind)", "by (kind, knid)", "no metric with the label knid"),
    ("Lag of cursors", "{{cursor}}", "{{reader}}", "lacks the label reader"),
    ("Alerts", '"severity": "Severity"', '"sevrity": "Severity"', "lacks the label sevrity"),
    ("Lost logs", "max(", "max((", "parse error"),
    ("Lost logs", "max(", "max(0 / 0 * ", "not a number"),
    ("Lost logs", "max(", "max(0 > ", "returns no data"),
]


class Failure(Exception):
    pass


class Prometheus:
    def __init__(self, address):
        self.address = address
        self.client = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def get(self, path, parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with self.client.open(url, timeout=REQUEST_TIMEOUT_SECONDS) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as refusal:
            raise Failure(f"Prometheus answers {refusal.code}: {refusal.read().decode()}") from refusal
        except OSError as error:
            raise Failure(f"Prometheus does not answer at {self.address}: {error}") from error

    def query(self, expression):
        return self.get("query", {"query": expression})["result"]

    def series(self, selector):
        """Returns the labels of each series that the selector matches."""
        return self.get("series", {"match[]": selector})


def substitute(text, variables):
    for name, value in variables.items():
        text = text.replace(f"${name}", value)
    return text


def choose_variables(prometheus, dashboard):
    """Returns the value of each variable, as if the user had selected all that its query offers."""
    variables = {"__rate_interval": RATE_INTERVAL}
    for variable in dashboard["templating"]["list"]:
        if variable["type"] != "query":
            continue
        query = substitute(variable["query"], variables)
        selector, label = LABEL_VALUES.fullmatch(query).groups()
        choices = prometheus.get(f"label/{label}/values", {"match[]": selector})
        if not choices:
            raise Failure(f"the variable {variable['name']} has no values: {query}")
        variables[variable["name"]] = "|".join(choices)
    return variables


def check_selectors(prometheus, query):
    """Checks that each metric exists, with each label and each value that its matchers name."""
    for metric, matchers in SELECTOR.findall(query):
        if not prometheus.series(metric):
            raise Failure(f"there is no metric {metric}")
        for label, alternatives in MATCHER.findall(matchers):
            # Some metrics exist only on a leader.
            if label == "instance":
                continue
            for value in alternatives.split("|"):
                if not prometheus.series(f'{metric}{{{label}=~"{value}"}}'):
                    raise Failure(f'{metric} has no series with {label}="{value}"')


def check_no_bare_metric(query):
    """Checks that each metric has matchers. Without them, it would escape `check_selectors` and the dashboard's variables."""
    rest = SELECTOR.sub("", query)
    rest = GROUPING.sub("", rest)
    for word in BARE_WORD.findall(rest):
        if word not in KEYWORDS:
            raise Failure(f"{word} is not restricted to the selected nodes: is it misspelt?")


def check_groupings(prometheus, query):
    known = set()
    for metric, _ in SELECTOR.findall(query):
        for labels in prometheus.series(metric):
            known.update(labels)
    for grouping in GROUPING.findall(query):
        for label in re.findall(r"\w+", grouping):
            if label not in known:
                raise Failure(f"the query has no metric with the label {label}")


def check_result(result, shown_labels):
    if not result:
        raise Failure("the query returns no data")
    for series in result:
        if not math.isfinite(value_of(series)):
            raise Failure(f"the value of {series['metric']} is not a number")
        for label in shown_labels:
            if label not in series["metric"]:
                raise Failure(f"the series {series['metric']} lacks the label {label}")


def value_of(series):
    _time, value = series["value"]
    return float(value)


def labels_shown_by(panel, target):
    """Returns the labels in the legend of a query, and those in the columns of a table."""
    labels = LABEL_IN_LEGEND.findall(target["legendFormat"])
    for transformation in panel["transformations"]:
        labels.extend(transformation["options"]["renameByName"])
    return labels


def complaints_about(prometheus, panel, variables):
    complaints = []
    for target in panel["targets"]:
        query = substitute(target["expr"], variables)
        try:
            result = prometheus.query(query)
            check_selectors(prometheus, query)
            check_no_bare_metric(query)
            check_groupings(prometheus, query)
            check_result(result, labels_shown_by(panel, target))
        except Failure as failure:
            complaints.append(f"{panel['title']}, query {target['refId']}: {failure}")
    return complaints


def check(prometheus, panels, variables):
    complaints = []
    for panel in panels:
        complaints.extend(complaints_about(prometheus, panel, variables))
    if complaints:
        raise Failure("\n".join(complaints))
    queries = sum(len(panel["targets"]) for panel in panels)
    print(f"all {queries} queries of {len(panels)} panels return data")


def check_mistakes(prometheus, panels, variables):
    for title, right, wrong, expected in MISTAKES:
        text = json.dumps(find_panel(panels, title))
        mistaken = json.loads(text.replace(right, wrong))
        complaints = complaints_about(prometheus, mistaken, variables)
        if not any(expected in complaint for complaint in complaints):
            raise Failure(f"{title}, with {wrong!r} for {right!r}: expected the complaint {expected!r}, and got {complaints}")
    print(f"all {len(MISTAKES)} deliberate mistakes are rejected")


def check_values(prometheus, panel, variables, expected):
    values = []
    for target in panel["targets"]:
        result = prometheus.query(substitute(target["expr"], variables))
        values.extend(value_of(series) for series in result)
    values.sort()
    if values != expected:
        raise Failure(f"{panel['title']}: expected {expected}, and got {values}")


def find_panel(panels, title):
    for panel in panels:
        if panel["title"] == title:
            return panel
    raise Failure(f"the dashboard has no panel with the title {title!r}")


def main(address, *arguments):
    prometheus = Prometheus(address)
    dashboard = json.loads(DASHBOARD.read_text())
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    variables = choose_variables(prometheus, dashboard)
    match arguments:
        case ["check"]:
            check(prometheus, panels, variables)
        case ["check-mistakes"]:
            check_mistakes(prometheus, panels, variables)
        case ["shows", title, *values]:
            expected = [float(value) for value in values]
            check_values(prometheus, find_panel(panels, title), variables, expected)
        case _:
            raise Failure(__doc__)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        sys.exit(str(failure))
