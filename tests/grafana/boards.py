"""The panels of each dashboard, row by row."""

from grafana_foundation_sdk.builders.dashboard import QueryVariable
from grafana_foundation_sdk.models.dashboard import Dashboard

from grafana.panels import (
    ORANGE_FROM_ONE,
    RED_FROM_ONE,
    Colors,
    Panel,
    Query,
    board,
    graph,
    named_tiles,
    names,
    stacked,
    tiles,
    timeline,
    variable,
)
from grafana.queries import (
    BROKER,
    BROKER_NAME,
    CLUSTER,
    CLUSTER_NAME,
    INSTANCE,
    INSTANCE_NAME,
    events,
    in_cluster,
    in_namespace,
    increase,
    or_none,
    or_zero,
    quantile,
    rate,
)

DISK: Colors = {None: "green", 0.75: "orange", 0.85: "red"}

ANSWERING = in_cluster("raftmq_raft_term")
LEADING = in_cluster("raftmq_raft_has_quorum") + " == 1"
LAG_SECONDS = "group_topic:raftmq_group_lag_seconds:max"
GROUP_NAME = CLUSTER_NAME + " {{group}}"
GROUP_IN_TOPIC = GROUP_NAME + " in {{topic}}"


def cluster_variables(metric: str = "raftmq_raft_term") -> list[QueryVariable]:
    return [
        variable("namespace", "Namespace", metric, "namespace"),
        variable("cluster", "Cluster", in_namespace(metric), "raftmq_cluster"),
    ]


def is_it_up() -> list[Panel]:
    leaders = in_cluster("raftmq_raft_role", 'role="LEADER"') + " == 1"
    up = in_cluster("up")
    # Only the operator knows of a broker name without pods.
    groups = f'label_replace({in_cluster("raftmq_operator_group_leader_published")}, "broker", "$1", "group", "(.+)")'
    # The leader knows best. Without one, the other members know how many there should be.
    members = f"max by ({BROKER}) ({in_cluster('raftmq_raft_voters')} + raftmq_raft_learners)"
    silent = (
        f"sum by ({BROKER}) ({in_cluster('broker_peer:raftmq_raft_peer_answers:min')} == bool 0)"
        f" or clamp_min({members} - sum by ({BROKER}) ({up}), 0) or sum by ({BROKER}) ({up} == bool 0)"
    )
    problems = f"max by ({INSTANCE}, reason) ({in_cluster('raftmq_problem')}) == 1"
    firing = 'alertstate="firing"'
    of_clusters = in_cluster("ALERTS", firing, 'alertname=~"Raftmq.+"')
    # These two name no cluster. A watch of all namespaces has no namespace either.
    away = f'ALERTS{{{firing}, alertname="RaftmqOperatorAway"}}'
    blind = f'ALERTS{{{firing}, alertname="RaftmqOperatorWatchFailing", namespace=~"$namespace|"}}'
    alerts = f"count by ({CLUSTER}, alertname) ({of_clusters} or {away} or {blind})"
    return [
        names(
            "Leaders",
            Query(leaders, BROKER_NAME + ": {{instance}}"),
            Query(f"0 * max by ({BROKER}) ({up} or {groups}) unless on ({BROKER}) {leaders}", BROKER_NAME + ": nobody"),
            colors={None: "red", 1: "blue"},
        ).description("The leader of each broker name. Without a leader, nothing is stored."),
        tiles("Members that do not answer", Query(f"sum({silent})"), colors=RED_FROM_ONE),
        names(
            "Problems", *or_none(Query(problems, INSTANCE_NAME + " {{reason}}"), ANSWERING), colors=ORANGE_FROM_ONE
        ).description("What brokers report about themselves. `raftmq status` says more."),
        names("Alerts", *or_none(Query(alerts, CLUSTER_NAME + " {{alertname}}"), up), colors=RED_FROM_ONE),
    ]


def is_anything_late() -> list[Panel]:
    new_leader = in_cluster("broker:raftmq_raft_new_leader:timestamp")
    lag = in_cluster("raftmq_archive_lag_seconds")
    archived = f"{lag} > 0 or ({lag} and raftmq_archive_restorable_until_timestamp_seconds > 0)"
    backup = in_cluster("raftmq_operator_last_backup_timestamp_seconds")
    expiry = in_cluster("raftmq_tls_certificate_expiry_timestamp_seconds")
    versions = f"count by ({CLUSTER}, version) ({in_cluster('raftmq_build_info')})"
    return [
        tiles(
            "Longest consumer lag",
            Query(or_zero(f"max({in_cluster(LAG_SECONDS)})", LEADING)),
            colors={None: "green", 60: "orange", 600: "red"},
        )
        .unit("s")
        .description("Age of the oldest message that a group has not consumed."),
        tiles("Fullest disk", Query(f"max({in_cluster('raftmq_disk_used_ratio')})"), colors=DISK).unit("percentunit"),
        named_tiles(
            "Since the last failover",
            Query(f"time() - max by ({CLUSTER}) (max_over_time({new_leader}[7d]))", CLUSTER_NAME),
        )
        .unit("s")
        .no_value("none seen in 7 days")
        .description("Since a broker name got a new leader, after a failure or by a hand-over."),
        named_tiles(
            "Since the last backup",
            Query(f"max by ({CLUSTER}) ({archived})", CLUSTER_NAME + " archive"),
            Query(f"time() - max by ({CLUSTER}) ({backup})", CLUSTER_NAME + " RaftBackup"),
        )
        .unit("s")
        .no_value("none seen")
        .description("Since the archive last had the whole log, and since the newest backup of a RaftBackup."),
        named_tiles("Versions", Query(versions, CLUSTER_NAME + " {{version}}")).description(
            "How many brokers run each version. The dashboard of brokers shows which."
        ),
        named_tiles("Certificates expire in", Query(f"min by ({CLUSTER}) ({expiry}) - time()", CLUSTER_NAME))
        .unit("s")
        .no_value("none seen"),
    ]


def security_and_grpc() -> list[list[Panel]]:
    def refusals(enforced: str) -> str:
        series = in_cluster("raftmq_auth_refusals_total", f'enforced="{enforced}"')
        return f"topk(10, {events(CLUSTER + ', user, reason', series, ANSWERING)} > 0)"

    refused = CLUSTER_NAME + " {{user}} {{reason}}"
    handshakes = increase(CLUSTER + ", reason", in_cluster("raftmq_tls_refusals_total"))
    calls = in_cluster("raftmq_grpc_calls_total")
    failed = in_cluster("raftmq_grpc_calls_total", 'code!~"OK|MESSAGE_NOT_FOUND"')
    clients = f"sum by ({CLUSTER}, type, language) ({in_cluster('raftmq_grpc_clients')})"
    return [
        [
            graph(
                "Refused sign-ins in 5 minutes",
                Query(refusals("true"), refused),
                Query(refusals("false"), refused + " (not enforced)"),
            ).description("Calls with wrong credentials or without the right. The audit log has the addresses."),
            graph("Refused by TLS in 5 minutes", Query(f"{handshakes} > 0", CLUSTER_NAME + " {{reason}}")),
        ],
        [
            graph("gRPC: calls a second", Query(rate(CLUSTER + ", method", calls), CLUSTER_NAME + " {{method}}")),
            graph(
                "gRPC: failed calls in 5 minutes",
                Query(events(CLUSTER + ", method, code", failed, ANSWERING), CLUSTER_NAME + " {{method}} {{code}}"),
            ),
            graph("gRPC: clients", Query(clients, CLUSTER_NAME + " {{type}} {{language}}")),
        ],
    ]


def archive() -> list[Panel]:
    until, since = (in_cluster(f"raftmq_archive_restorable_{end}_timestamp_seconds") for end in ("until", "from"))
    uploaded = rate(BROKER, in_cluster("raftmq_archive_uploaded_bytes_total"))
    failures = increase(BROKER + ", operation", in_cluster("raftmq_archive_failures_total"))
    return [
        graph(
            "Archive: lag", Query(in_cluster("broker:raftmq_archive_lag_seconds:max"), BROKER_NAME), unit="s"
        ).description("How much of the newest log a restore would lack."),
        graph(
            "Archive: restorable window", Query(f"max by ({BROKER}) ({until} - {since})", BROKER_NAME), unit="s"
        ).description("From the earliest to the latest moment that can be restored; 0 without an archive."),
        graph("Archive: uploaded a second", Query(uploaded, BROKER_NAME), unit="Bps"),
        graph("Archive: failures in 5 minutes", Query(failures, BROKER_NAME + " {{operation}}")),
    ]


def cluster() -> Dashboard:
    buckets = in_cluster("broker_le:raftmq_send_seconds_bucket:rate5m")
    free = f"min by ({INSTANCE}) ({in_cluster('raftmq_disk_free_bytes')})"
    behind = f"min by ({BROKER}, peer) ({in_cluster('raftmq_raft_peer_lag_entries')})"
    elections = increase(BROKER + ", reason", in_cluster("raftmq_raft_elections_total"))
    refused = in_cluster("broker_result:raftmq_requests_refused:rate5m")
    leads = f"""max by ({INSTANCE}) ({in_cluster("raftmq_raft_role", 'role="LEADER"')})"""
    rows: list[list[Panel]] = [
        is_it_up(),
        is_anything_late(),
        [
            graph(
                "Messages a second",
                Query(in_cluster("broker:raftmq_stored_messages:rate5m"), BROKER_NAME + " stored"),
                Query(in_cluster("broker:raftmq_pulled_messages:rate5m"), BROKER_NAME + " consumed"),
            ),
            graph(
                "Send latency",
                Query(f"histogram_quantile(0.5, {buckets})", BROKER_NAME + " half"),
                Query(f"histogram_quantile(0.99, {buckets})", BROKER_NAME + " 99 %"),
                unit="s",
            ),
            graph(
                "Groups that are furthest behind",
                Query(f"topk(10, {in_cluster(LAG_SECONDS)})", GROUP_IN_TOPIC),
                unit="s",
            ),
        ],
        [
            timeline(
                "Leaders over time",
                Query(leads, INSTANCE_NAME),
                states={0: ("does not lead", "transparent"), 1: ("leads", "blue")},
            ),
            graph("Elections in 5 minutes", Query(elections, BROKER_NAME + " {{reason}}")),
        ],
        [
            graph("Free space", Query(free, INSTANCE_NAME), unit="bytes"),
            graph("Replication lag in entries", Query(behind, BROKER_NAME + ": node {{peer}}")),
            graph("Refused requests a second", Query(refused, BROKER_NAME + " {{result}}")),
        ],
        *security_and_grpc(),
        archive(),
    ]
    return board("raftmq-cluster", "RaftMQ: cluster", cluster_variables(), rows)


def broker() -> Dashboard:
    chosen = in_cluster.narrowed('instance=~"$instance"')

    def each(expression: str, more: str = "") -> Query:
        return Query(expression, f"{INSTANCE_NAME} {more}".rstrip())

    def per_second(metric: str) -> Query:
        return each(rate(INSTANCE, chosen(metric)))

    refused = chosen(
        "raftmq_requests_total",
        'result=~"SYSTEM_ERROR|SYSTEM_BUSY|SERVICE_NOT_AVAILABLE|FLOW_CONTROL"',
        'code!="VIEW_BROKER_STATS_DATA"',
    )
    requests = f"topk(10, {rate(CLUSTER + ', code', chosen('raftmq_requests_total'))})"
    rows: list[list[Panel]] = [
        [
            names("Role", each(chosen("raftmq_raft_role") + " == 1", "{{role}}")),
            names("Version", each(chosen("raftmq_build_info"), "{{version}}")),
        ],
        [
            tiles(
                "Ready",
                each(f"min by ({INSTANCE}) ({chosen('raftmq_ready')} or {chosen('up')} == 0)"),
                colors={None: "red", 1: "green"},
            ),
            tiles("Running for", each(f"time() - {chosen('process_start_time_seconds')}")).unit("s"),
            tiles("Disk used", each(chosen("raftmq_disk_used_ratio")), colors=DISK).unit("percentunit"),
            tiles(
                "Unrepaired damage",
                Query(f"sum({chosen('raftmq_log_damaged_places')} + raftmq_raft_votes_withheld)"),
                colors=RED_FROM_ONE,
            ).description("Damaged places of logs, and votes that are withheld."),
        ],
        [
            graph("Processor", per_second("process_cpu_seconds_total")).description("Cores in use."),
            graph("Memory", each(chosen("process_resident_memory_bytes")), unit="bytes"),
            stacked(
                graph("Memory held by clients", each(chosen("raftmq_memory_held_bytes"), "{{holder}}"), unit="bytes")
            ),
        ],
        [
            graph(
                "Write and sync of the log, 99 %",
                each(quantile(0.99, INSTANCE, chosen("raftmq_flush_seconds_bucket"))),
                unit="s",
            ),
            graph("Bytes written to the log a second", per_second("raftmq_flush_bytes_sum"), unit="Bps"),
            graph("Free space", each(f"min by ({INSTANCE}) ({chosen('raftmq_disk_free_bytes')})"), unit="bytes"),
        ],
        [
            graph("Requests a second", Query(requests, CLUSTER_NAME + " {{code}}")),
            graph(
                "Refusals a second",
                Query(rate(CLUSTER + ", result", refused), CLUSTER_NAME + " {{result}}"),
                Query(
                    rate(CLUSTER + ", limit", chosen("raftmq_limit_reached_total")), CLUSTER_NAME + " limit {{limit}}"
                ),
                Query(rate(CLUSTER, chosen("raftmq_sends_refused_disk_full_total")), CLUSTER_NAME + " disk full"),
            ),
            graph("Connections", each(chosen("raftmq_connections"), "{{listener}}")),
        ],
        [
            graph("Requests that wait for a leader", each(chosen("raftmq_held_requests"))),
            graph(
                "Raft thread blocked for 1 ms or longer", per_second("raftmq_raft_long_poll_seconds_count")
            ).description("Times a second. Heartbeats wait meanwhile."),
            graph(
                "Entries not applied yet",
                each(f"clamp_min({chosen('raftmq_raft_committed_index')} - raftmq_raft_applied_index, 0)"),
            ),
        ],
        [
            graph(
                "Certificates expire in",
                each(f"{chosen('raftmq_tls_certificate_expiry_timestamp_seconds')} - time()", "{{key}}"),
                unit="s",
            ),
            graph(
                "Files that cannot be reloaded",
                each(chosen("raftmq_tls_reload_failing"), "{{key}}"),
                each(chosen("raftmq_auth_files_invalid"), "accounts"),
            ).description("1 while the previous certificates or accounts stay in force."),
            graph(
                "Dropped log lines in 5 minutes", each(increase(INSTANCE, chosen("raftmq_log_lines_dropped_total")))
            ).description("Lines that the broker dropped because nobody read its standard error."),
        ],
    ]
    variables = [*cluster_variables(), variable("instance", "Broker", ANSWERING, "instance")]
    return board("raftmq-broker", "RaftMQ: broker", variables, rows)


def topics() -> Dashboard:
    of_topic = in_cluster.narrowed('topic=~"$topic"')
    of_group = in_cluster.narrowed('group=~"$group"')
    of_both = of_group.narrowed('topic=~"$topic|%RETRY%.+"')
    group, topic_name = CLUSTER + ", group", CLUSTER_NAME + " {{topic}}"
    lag_messages = "group_topic:raftmq_group_lag_messages:sum"
    members = of_group("group:raftmq_group_members:max")
    dead = of_group("broker_group:raftmq_group_dead_letters:max")
    retries = of_group("broker_group:raftmq_group_retries:max")

    def count(title: str, expression: str, colors: Colors) -> Panel:
        return tiles(title, Query(or_zero(expression, LEADING)), colors=colors).decimals(0)

    def largest(title: str, expression: str, legend: str, unit: str = "short") -> Panel:
        return graph(title, Query(f"topk(15, {expression})", legend), unit=unit)

    def lag(title: str, expression: str, unit: str = "short") -> Panel:
        paused = f"on ({group}) {of_group('raftmq_group_paused')}"
        return graph(
            title,
            Query(f"topk(15, {expression} unless {paused})", GROUP_IN_TOPIC),
            Query(f"topk(15, {expression} and {paused})", GROUP_IN_TOPIC + " (paused)"),
            unit=unit,
        )

    def on_their_way(metric: str, kind: str) -> Query:
        # All members of a broker name have the same messages, but those that are behind count wrongly.
        series = in_cluster(metric)
        each = f"max by ({BROKER}) ({series} and raftmq_raft_has_quorum == 1) or max by ({BROKER}) ({series})"
        return Query(f"sum by ({CLUSTER}) ({each})", f"{CLUSTER_NAME} {kind}")

    rows: list[list[Panel]] = [
        [
            count(
                "Groups more than a minute behind",
                f"count(max by ({group}) ({of_group(LAG_SECONDS)}) > 60)",
                ORANGE_FROM_ONE,
            ),
            count(
                "Groups with messages but no consumer",
                f"count(max by ({group}) ({of_group(lag_messages)}) > 0 unless on ({group}) {members} > 0)",
                ORANGE_FROM_ONE,
            ),
            count("Dead letters in a day", f"sum(increase({dead}[1d]))", RED_FROM_ONE),
            count("Retries in an hour", f"sum(increase({retries}[1h]))", {None: "green"}),
        ],
        [
            lag("Oldest unconsumed message", of_both(LAG_SECONDS), "s"),
            lag("Unconsumed messages", of_both(lag_messages)),
        ],
        [
            largest("Stored a second", of_topic("topic:raftmq_topic_stored_messages:rate5m"), topic_name),
            largest("Consumed a second", of_both("group_topic:raftmq_group_pulled_messages:rate5m"), GROUP_IN_TOPIC),
        ],
        [
            largest(
                "Bytes stored a second",
                rate(CLUSTER + ", topic", of_topic("raftmq_topic_stored_bytes_total")),
                topic_name,
                "Bps",
            ),
            largest("Connected consumers", members, GROUP_NAME),
        ],
        [
            graph(
                "Dead letters and retries in 5 minutes",
                Query(f"topk(15, {increase(group, dead)})", GROUP_NAME + " given up"),
                Query(f"topk(15, {increase(group, retries)})", GROUP_NAME + " again"),
            ),
            graph(
                "Messages on their way",
                on_their_way("raftmq_delayed_messages", "in delay levels"),
                on_their_way("raftmq_timers_waiting", "timer messages"),
                on_their_way("raftmq_transactions_pending", "open transactions"),
                on_their_way("raftmq_pops_in_flight", "popped"),
            ),
        ],
    ]
    variables = [
        *cluster_variables(),
        variable("topic", "Topic", in_cluster("topic:raftmq_topic_stored_messages:rate5m"), "topic"),
        variable("group", "Group", in_cluster("raftmq_group_members"), "group"),
    ]
    return board("raftmq-topics", "RaftMQ: topics and groups", variables, rows)


def operator() -> Dashboard:
    lease = "raftmq_operator_lease_held"
    holder = f"{lease} == 1"

    def conditions(*matchers: str) -> str:
        series = in_cluster("raftmq_operator_cluster_condition", *matchers)
        return f"max by ({CLUSTER}, condition, reason) ({series})"

    def counted(metric: str, label: str, prefix: str = "") -> Query:
        return Query(events(label, f"raftmq_operator_{metric}_total", lease), f"{prefix}{{{{{label}}}}}")

    def of_groups(metric: str) -> str:
        return f"max by ({CLUSTER}, group) ({in_cluster(metric)})"

    not_ready = conditions('condition="Ready"', 'status!="True"', 'reason!="Hibernated"')
    not_published = of_groups("raftmq_operator_group_leader_published") + " == 0"
    resources = in_cluster("raftmq_operator_cluster_resources", 'ready="false"')
    # A watch of all namespaces has no such label.
    watches = 'max by (namespace, resource) (raftmq_operator_watch_failing{namespace=~"$namespace|"}) == 1'
    gaps = 'sum by (le) (increase(raftmq_operator_endpoint_switch_seconds_bucket{phase="gap"}[1h]))'
    waiting = CLUSTER_NAME + " {{condition}}: {{reason}}"
    rows: list[list[Panel]] = [
        [
            names(
                "Reconciles",
                Query(f"raftmq_operator_build_info and ignoring (version) {holder}", "{{instance}} {{version}}"),
            ).description("The operator that holds the lease. Without one nothing is repaired, scaled or restarted."),
            tiles("Clusters not ready", Query(or_zero(f"count({not_ready})", holder)), colors=RED_FROM_ONE),
            tiles(
                "Groups whose leader is not published",
                Query(or_zero(f"count({not_published})", holder)),
                colors=RED_FROM_ONE,
            ),
        ],
        [
            names(
                "Cannot be watched",
                *or_none(Query(watches, "{{namespace}} {{resource}}"), lease),
                colors=RED_FROM_ONE,
            ),
            names(
                "Resources not ready",
                *or_none(Query(f"max by ({CLUSTER}, kind) ({resources}) > 0", CLUSTER_NAME + " {{kind}}"), holder),
                colors=ORANGE_FROM_ONE,
            ),
            tiles(
                "Old leader to new leader, 99 % of an hour",
                Query(f"histogram_quantile(0.99, {gaps}) >= 0"),
                colors=ORANGE_FROM_ONE,
            )
            .unit("s")
            .no_value("none seen"),
        ],
        [
            timeline(
                "What clusters wait for",
                Query(conditions('condition=~"Available|ConfigApplied"', 'status="False"'), waiting),
                Query(conditions('condition=~"Progressing|Degraded"', 'status="True"'), waiting),
                states={1: ("waits", "orange")},
            )
        ],
        [
            graph("Steps in 5 minutes", counted("steps", "step")),
            graph("Writes to the API server in 5 minutes", counted("api_writes", "kind")).description(
                "Zero while nothing changes."
            ),
            graph(
                "Failures in 5 minutes",
                counted("reconcile_failures", "reason", "reconcile: "),
                counted("watch_failures", "kind", "watch: "),
                counted("endpoint_failures", "reason", "leader's address: "),
            ),
        ],
        [
            graph("Brokers connected", Query(of_groups("raftmq_operator_group_brokers_connected"), GROUP_NAME)),
            graph(
                "Time of a reconcile, 99 %",
                Query(f"histogram_quantile(0.99, {rate('le', 'raftmq_operator_reconcile_seconds_bucket')})"),
                unit="s",
            ),
        ],
    ]
    return board("raftmq-operator", "RaftMQ: operator", cluster_variables("raftmq_operator_cluster_condition"), rows)


BOARDS = {"cluster": cluster, "broker": broker, "topics": topics, "operator": operator}
