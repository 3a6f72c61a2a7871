"""Parts of PromQL that the dashboards share.

Names of clusters, brokers, topics and groups repeat in other namespaces, so every selector, grouping and legend begins
with the namespace. Outside of Kubernetes that label is absent, which all three accept.
"""

from dataclasses import dataclass

from grafana.panels import Query

# Labels that identify something, and its legend.
CLUSTER, CLUSTER_NAME = "namespace, raftmq_cluster", "{{namespace}} {{raftmq_cluster}}"
BROKER, BROKER_NAME = CLUSTER + ", broker", CLUSTER_NAME + " {{broker}}"
INSTANCE, INSTANCE_NAME = BROKER + ", instance", "{{namespace}} {{instance}}"


@dataclass(frozen=True)
class Selection:
    """Selects the series of a metric that match the variables of a dashboard."""

    matchers: tuple[str, ...]

    def __call__(self, metric: str, *matchers: str) -> str:
        # Every program has `up` and `process_*`.
        ours = () if "raftmq_" in metric else ('raftmq_cluster!=""',)
        return f"{metric}{{{', '.join((*self.matchers, *ours, *matchers))}}}"

    def narrowed(self, *matchers: str) -> "Selection":
        return Selection((*self.matchers, *matchers))


in_namespace = Selection(('namespace=~"$namespace"',))
in_cluster = in_namespace.narrowed('raftmq_cluster=~"$cluster"')


def rate(labels: str, series: str) -> str:
    return f"sum by ({labels}) (rate({series}[5m]))"


def increase(labels: str, series: str) -> str:
    return f"sum by ({labels}) (increase({series}[5m]))"


def events(labels: str, series: str, witness: str) -> str:
    """Like `increase`, for counters that appear with their first event, which Prometheus would miss. `witness` is a
    series that the same process always has: a counter with fewer samples is new, and has risen from 0."""
    scrapes = f"max by ({INSTANCE}) (count_over_time({witness}[5m]))"
    is_new = f"count_over_time({series}[5m]) < on ({INSTANCE}) group_left () {scrapes}"
    return f"sum by ({labels}) (({series} and {is_new}) or increase({series}[5m]))"


def quantile(share: float, labels: str, buckets: str) -> str:
    return f"histogram_quantile({share}, {rate(labels + ', le', buckets)})"


def or_zero(expression: str, witness: str) -> str:
    """No series means 0 only while `witness` has one. Otherwise nothing is known."""
    return f"{expression} or 0 * count({witness})"


def or_none(query: Query, witness: str) -> tuple[Query, Query]:
    """The same for a list of names."""
    return query, Query(f"0 * count({witness}) unless on () ({query.expression})", "none")
