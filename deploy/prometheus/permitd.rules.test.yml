# promtool test rules permitd.rules.test.yml. Each alert has a case in which it fires and one in which it does not.
# Some run on real metrics: templates and budgets in server/rest_metrics_test.go, the fallback in server/command/internal/proxy.
rule_files: [permitd.rules.yml]
evaluation_interval: 10s
tests:
  - name: all is well
    interval: 10s
    input_series: &well
      - {series: 'permitd_build_info{instance="a"}', values: 1x999}
      - {series: 'permitd_build_info{instance="b"}', values: 1x999}
      - {series: 'permitd_leader{instance="a"}', values: 1x999}
      - {series: 'permitd_leader{instance="b"}', values: 0x999}
      - {series: 'permitd_nodes_configured{instance="a"}', values: 3x999}
      - {series: 'permitd_nodes_in_quorum{instance="a"}', values: 3x999}
      - {series: 'permitd_semaphore_available{instance="a",semaphore="db"}', values: 0x999}
      - {series: 'permitd_semaphore_waiters{instance="a",semaphore="db"}', values: 3x999}
      - {series: 'permitd_semaphore_stalled{instance="a",semaphore="db"}', values: 0x999}
      - {series: 'permitd_semaphore_over_committed{instance="a",semaphore="db"}', values: 0x999}
      - {series: 'permitd_acquires_total{instance="a",outcome="granted",semaphore="db"}', values: 0+1x999}
      - {series: 'permitd_leases_lost_total{instance="a",reason="expired",semaphore="db"}', values: 5x999}
      - {series: 'permitd_policy_failures_total{instance="a",policy="gold",kind="trap"}', values: 5x999}
      - {series: 'permitd_acquire_wait_seconds_bucket{instance="a",le="5"}', values: 0+100x999}
      - {series: 'permitd_acquire_wait_seconds_bucket{instance="a",le="10"}', values: 0+100x999}
      - {series: 'permitd_acquire_wait_seconds_bucket{instance="a",le="+Inf"}', values: 0+100x999}
      - {series: 'permitd_leader_connected{instance="b"}', values: 1x718 0 0 1x99}
      - {series: 'permitd_elections_total{instance="a",reason="unreachable"}', values: 1x999}
      - {series: 'permitd_recovery_remaining_seconds{instance="a"}', values: 0x999}
      - {series: 'permitd_awaits_save{instance="a"}', values: 0x999}
      - {series: 'permitd_nodes_full{instance="a"}', values: 0x999}
      - {series: 'permitd_file_unusable{instance="a",file="declare"}', values: 0x999}
      - {series: 'permitd_node_hosts_down{instance="a",node="s1+s2+s3/main"}', values: 0x710 1x20 0x99}
      - {series: 'permitd_calendar_ahead_seconds{instance="a"}', values: 0x718 2 0x99}
      - {series: 'permitd_semaphore_emptied{instance="a",semaphore="db"}', values: 0x999}
      - {series: 'permitd_template_emptied{instance="a",semaphore="key/*"}', values: 0x999}
    alert_rule_test: &silent
      - {eval_time: 2h, alertname: PermitdQuotaAhead}
      - {eval_time: 2h, alertname: PermitdQuotaEmptied}
      - {eval_time: 2h, alertname: PermitdLeaderUnreachable}
      - {eval_time: 2h, alertname: PermitdTwoLeaders}
      - {eval_time: 2h, alertname: PermitdLeaderReplaced}
      - {eval_time: 2h, alertname: PermitdRecovering}
      - {eval_time: 2h, alertname: PermitdAwaitsSave}
      - {eval_time: 2h, alertname: PermitdNodesFull}
      - {eval_time: 2h, alertname: PermitdAbsent}
      - {eval_time: 2h, alertname: PermitdNoLeader}
      - {eval_time: 2h, alertname: PermitdNoSpareNode}
      - {eval_time: 2h, alertname: PermitdNodeHostsDown}
      - {eval_time: 2h, alertname: PermitdNoSpareServer}
      - {eval_time: 2h, alertname: PermitdStalled}
      - {eval_time: 2h, alertname: PermitdStarving}
      - {eval_time: 2h, alertname: PermitdPaused}
      - {eval_time: 2h, alertname: PermitdAboveLimit}
      - {eval_time: 2h, alertname: PermitdLeasesLost}
      - {eval_time: 2h, alertname: PermitdPolicyFails}
      - {eval_time: 2h, alertname: PermitdSlow}
      - {eval_time: 2h, alertname: PermitdFileUnusable}

  - name: one node, one server, and it leads
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x999}
      - {series: 'permitd_leader{instance="a"}', values: 1x999}
      - {series: 'permitd_nodes_configured{instance="a"}', values: 1x999}
      - {series: 'permitd_nodes_in_quorum{instance="a"}', values: 1x999}
    alert_rule_test: *silent

  - name: nothing is there
    interval: 10s
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="PermitdAbsent",alertstate="firing"})', eval_time: 2m, exp_samples: [{labels: '{}', value: 1}]}

  - name: the leader and a node are gone, then another node
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x359 _x999}
      - {series: 'permitd_build_info{instance="b"}', values: 1x999}
      - {series: 'permitd_leader{instance="a"}', values: 1x359 _x999}
      - {series: 'permitd_leader{instance="b"}', values: 0x359 0 0 1x400 0x99}
      - {series: 'permitd_nodes_configured{instance="b"}', values: 3x999}
      - {series: 'permitd_nodes_in_quorum{instance="b"}', values: 3x359 2x402 1x99}
    promql_expr_test:
      - {expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 58m}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="PermitdNoSpareNode"}', value: 1}
          - {labels: '{alertname="PermitdNoSpareServer"}', value: 1}
      - expr: 'ALERTS{alertname="PermitdNoLeader",alertstate="firing"}'
        eval_time: 130m
        exp_samples:
          - {labels: 'ALERTS{alertname="PermitdNoLeader",alertstate="firing",severity="page"}', value: 1}

  - name: one Sentinel is dead, and both servers see it
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x99}
      - {series: 'permitd_node_hosts_down{instance="a",node="s1+s2+s3/main"}', values: 1x99}
      - {series: 'permitd_node_hosts_down{instance="b",node="s1+s2+s3/main"}', values: 1x99}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: [{labels: '{alertname="PermitdNodeHostsDown"}', value: 1}]}

  - name: all that can be wrong with semaphores
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x999}
      - {series: 'permitd_semaphore_available{instance="a",semaphore="db"}', values: 0x999}
      - {series: 'permitd_semaphore_waiters{instance="a",semaphore="db"}', values: 3x999}
      - {series: 'permitd_semaphore_stalled{instance="a",semaphore="db"}', values: 1x999}
      - {series: 'permitd_semaphore_over_committed{instance="a",semaphore="db"}', values: 2x999}
      - {series: 'permitd_calendar_ahead_seconds{instance="a"}', values: 86400-10x999}
      - {series: 'permitd_leases_lost_total{instance="a",reason="expired",semaphore="db"}', values: 0+1x999}
      - {series: 'permitd_policy_failures_total{instance="a",policy="gold",kind="trap"}', values: 0x719 1x99}
      - {series: 'permitd_acquire_wait_seconds_bucket{instance="a",le="5"}', values: 0+90x999}
      - {series: 'permitd_acquire_wait_seconds_bucket{instance="a",le="10"}', values: 0+100x999}
      - {series: 'permitd_acquire_wait_seconds_bucket{instance="a",le="+Inf"}', values: 0+100x999}
    promql_expr_test:
      - expr: *firing
        eval_time: 121m
        exp_samples:
          - {labels: '{alertname="PermitdStalled"}', value: 1}
          - {labels: '{alertname="PermitdStarving"}', value: 1}
          - {labels: '{alertname="PermitdQuotaAhead"}', value: 1}
          - {labels: '{alertname="PermitdAboveLimit"}', value: 1}
          - {labels: '{alertname="PermitdLeasesLost"}', value: 1}
          - {labels: '{alertname="PermitdPolicyFails"}', value: 1}
          - {labels: '{alertname="PermitdSlow"}', value: 1}

  - name: an emptied quota fires until it is refilled, also of a template without names
    interval: 1m
    input_series:
      - {series: 'permitd_semaphore_emptied{instance="a",semaphore="api"}', values: 1x60 0x60}
      - {series: 'permitd_template_emptied{instance="a",semaphore="key/*"}', values: 1x90 0x30}
    promql_expr_test:
      - expr: &emptied 'count by (semaphore) (ALERTS{alertname="PermitdQuotaEmptied",alertstate="firing"})'
        eval_time: 59m
        exp_samples:
          - {labels: '{semaphore="api"}', value: 1}
          - {labels: '{semaphore="key/*"}', value: 1}
      - expr: *emptied
        eval_time: 70m
        exp_samples:
          - {labels: '{semaphore="key/*"}', value: 1}
      - {expr: *emptied, eval_time: 100m}

  - name: there is a leader, and still no permits
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x99}
      - {series: 'permitd_leader{instance="a"}', values: 1x99}
      - {series: 'permitd_leader_connected{instance="b"}', values: 0x99}
      - {series: 'permitd_elections_total{instance="a",reason="unreachable"}', values: 0 1x99}
      - {series: 'permitd_recovery_remaining_seconds{instance="a"}', values: 3600-10x99}
      - {series: 'permitd_awaits_save{instance="a"}', values: 1x99}
      - {series: 'permitd_nodes_full{instance="a"}', values: 0 1 0 1 0 1 0}
      - {series: 'permitd_quota_used{instance="a",resource="memory"}', values: 95x99}
      - {series: 'permitd_quota_limit{instance="a",resource="memory"}', values: 100x99}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="PermitdLeaderUnreachable"}', value: 1}
          - {labels: '{alertname="PermitdLeaderReplaced"}', value: 1}
          - {labels: '{alertname="PermitdRecovering"}', value: 1}
          - {labels: '{alertname="PermitdAwaitsSave"}', value: 1}
          - {labels: '{alertname="PermitdNodesFull"}', value: 1}
          - {labels: '{alertname="PermitdOverloaded"}', value: 1}

  - name: a user's names with a rate page from 80% of their room on, until a template takes them over
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x9}
      - {series: 'permitd_quota_rate_room_used_ratio{instance="a",user="shop"}', values: 0.5 0.79 0.8 1 stale}
      - {series: 'permitd_quota_rate_room_used_ratio{instance="a",user="blog"}', values: 0.6x9}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m}
      - {expr: *firing, eval_time: 5m}
    alert_rule_test:
      - alertname: PermitdManyRateNames
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: page, user: shop}
            exp_annotations:
              summary: shop has used 80% of its room for names with a rate
              description: >-
                At 100%, each request of this user that names a rate for a new name is refused, such as that of a new visitor.
                The names need a template. See /docs/alerts#too-many-names-with-a-rate.

  - name: two stalled semaphores under one label page, and one that is only held long does not
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x99}
      - {series: 'permitd_semaphore_stalled{instance="a",semaphore="_other"}', values: 2x99}
      - {series: 'permitd_semaphore_held_long{instance="a",semaphore="db"}', values: 1x99}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="PermitdStalled",alertstate="firing",semaphore="_other",severity="page"}', value: 1}

  - name: one proxy stays on its local limit and misses usage; a short fallback, a dry run and old counts are silent
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x199}
      - {series: 'permitd_proxy_local_fallback{instance="cut-off"}', values: 1x199}
      - {series: 'permitd_proxy_dry_run{instance="cut-off"}', values: 0x199}
      - {series: 'permitd_proxy_local_fallback{instance="brief"}', values: 0x117 1x3 0x50}
      - {series: 'permitd_proxy_local_fallback{instance="dry"}', values: 1x199}
      - {series: 'permitd_proxy_dry_run{instance="dry"}', values: 1x199}
      - {series: 'permitd_proxy_missing_usage_total{instance="cut-off",budget="tokens"}', values: 0x99 1x99}
      - {series: 'permitd_proxy_missing_usage_total{instance="brief",budget="tokens"}', values: 0 5x199}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PermitdProxyLocalFallback",instance="cut-off"}', value: 1}
          - {labels: '{alertname="PermitdProxyMissingUsage",instance="cut-off"}', value: 1}

  - name: a proxy that keeps entering and leaving its fallback fires until that stops, but one short fallback does not
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x99}
      - {series: 'permitd_proxy_local_fallback{instance="seen"}', values: 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0x80}
      - {series: 'permitd_proxy_fallback_requests_total{instance="seen"}', values: 0+9x21 189x80}
      - {series: 'permitd_proxy_local_fallback{instance="unseen"}', values: 0x99}
      - {series: 'permitd_proxy_fallback_requests_total{instance="unseen"}', values: 0x5 1x5 2x5 3x5 4x80}
      - {series: 'permitd_proxy_local_fallback{instance="once"}', values: 0x11 1 0x90}
      - {series: 'permitd_proxy_fallback_requests_total{instance="once"}', values: 7x11 20 40x90}
      - {series: 'permitd_proxy_local_fallback{instance="dry"}', values: 0x99}
      - {series: 'permitd_proxy_fallback_requests_total{instance="dry"}', values: 0+9x99}
      - {series: 'permitd_proxy_dry_run{instance="dry"}', values: 1x99}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (last_over_time(ALERTS{alertstate="firing"}[15m]))'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="PermitdProxyLocalFallback",instance="seen"}', value: 1}
          - {labels: '{alertname="PermitdProxyLocalFallback",instance="unseen"}', value: 1}
      - {expr: ALERTS, eval_time: 9m}

  # A commit takes one round trip, or up to two if it waits for the write before it.
  - name: commits fire for a leader 900 ms from its nodes, but not at 150 ms, when idle or after a short stall
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="900ms",le="0.5"}', values: 0x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="900ms",le="1"}', values: 0+10x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="900ms",le="2.5"}', values: 0+60x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="900ms",le="+Inf"}', values: 0+60x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="150ms",le="0.1"}', values: 0x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="150ms",le="0.25"}', values: 0+10x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="150ms",le="0.5"}', values: 0+600x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="150ms",le="+Inf"}', values: 0+600x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="idle",le="0.5"}', values: 0x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="idle",le="1"}', values: 3x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="idle",le="+Inf"}', values: 3x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="stall",le="0.5"}', values: 0x30}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="stall",le="1"}', values: 0x9 50x20}
      - {series: 'permitd_batch_commit_seconds_bucket{cluster="stall",le="+Inf"}', values: 0x9 50x20}
    promql_expr_test:
      - expr: 'count by (alertname, cluster) (last_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples: [{labels: '{alertname="PermitdSlowCommits",cluster="900ms"}', value: 1}]

  - name: a dead cluster is missed, whichever label tells it from a live one, but a replaced pod is not
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{job="permitd",instance="old-pod"}', values: 1x9 stale}
      - {series: 'permitd_build_info{job="permitd",instance="a"}', values: _x10 1x99}
      - {series: 'permitd_build_info{job="production",instance="a"}', values: 1x9 stale}
      - {series: 'permitd_build_info{job="permitd",cluster="production",instance="a"}', values: 1x9 stale}
      - {series: 'permitd_build_info{job="permitd",namespace="production",instance="a"}', values: 1x9 stale}
    promql_expr_test:
      - {expr: &clusters 'count by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})', eval_time: 9m}
      - expr: *clusters
        eval_time: 11m
        exp_samples: &missed
          - {labels: '{alertname="PermitdAbsent",job="production"}', value: 1}
          - {labels: '{alertname="PermitdAbsent",job="permitd",cluster="production"}', value: 1}
          - {labels: '{alertname="PermitdAbsent",job="permitd",namespace="production"}', value: 1}
      - {expr: *clusters, eval_time: 90m, exp_samples: *missed}

  - name: the death of the only cluster pages once
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{job="permitd",instance="a"}', values: 1x9 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 11m, exp_samples: [{labels: '{alertname="PermitdAbsent"}', value: 1}]}

  - name: the leader, nodes, servers and grants of staging hide nothing of the others
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{cluster="staging",instance="a"}', values: 1x70}
      - {series: 'permitd_leader{cluster="staging"}', values: 1x70}
      - {series: 'permitd_leader_connected{cluster="staging"}', values: 1x70}
      - {series: 'permitd_nodes_configured{cluster="staging"}', values: 5x70}
      - {series: 'permitd_nodes_in_quorum{cluster="staging"}', values: 5x70}
      - {series: 'permitd_acquires_total{cluster="staging",outcome="granted",semaphore="db"}', values: 0+9x70}
      - {series: 'permitd_leader{cluster="eu"}', values: 0x70}
      - {series: 'permitd_leader_connected{cluster="eu"}', values: 0x70}
      - {series: 'permitd_build_info{cluster="us",instance="a"}', values: 1x70}
      - {series: 'permitd_build_info{cluster="us",instance="b"}', values: 1x50 stale}
      - {series: 'permitd_nodes_configured{cluster="us"}', values: 3x70}
      - {series: 'permitd_nodes_in_quorum{cluster="us"}', values: 2x70}
      - {series: 'permitd_semaphore_available{cluster="us",semaphore="db"}', values: 0x70}
      - {series: 'permitd_semaphore_waiters{cluster="us",semaphore="db"}', values: 3x70}
      - {series: 'permitd_acquires_total{cluster="us",outcome="denied_by_policy",semaphore="db"}', values: 0+9x70}
    promql_expr_test:
      - expr: *clusters
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="PermitdNoLeader",cluster="eu"}', value: 1}
          - {labels: '{alertname="PermitdNoSpareNode",cluster="us"}', value: 1}
          - {labels: '{alertname="PermitdNoSpareServer",cluster="us"}', value: 1}
          - {labels: '{alertname="PermitdStarving",cluster="us"}', value: 1}
          - {labels: '{alertname="PermitdDeniesEverybody",cluster="us"}', value: 1}

  - name: a cluster with one job for each server is silent while its leader is scraped
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{job="b"}', values: 1x20}
      - {series: 'permitd_leader{job="a"}', values: 1x9 stale}
      - {series: 'permitd_leader{job="b"}', values: 0x20}
      - {series: 'permitd_leader_connected{job="b"}', values: 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 11m, exp_samples: [{labels: '{alertname="PermitdNoLeader"}', value: 1}]}

  - name: two leaders fire after three minutes, but not a handover, independent servers or a server that is scraped twice
    interval: 10s
    input_series:
      - {series: 'permitd_leader{job="split",instance="a"}', values: 1x42}
      - {series: 'permitd_leader{job="split",instance="b"}', values: 0x5 1x23 0x12}
      - {series: 'permitd_leader{job="split",instance="c"}', values: 0x42}
      - {series: 'permitd_leader{job="handover",instance="a"}', values: 1x11 stale}
      - {series: 'permitd_leader{job="handover",instance="b"}', values: 0x5 1x36}
      - {series: 'permitd_leader{job="permitd",instance="a"}', values: 1x42}
      - {series: 'permitd_leader{job="staging",instance="b"}', values: 1x42}
      - {series: 'permitd_leader{job="permitd",cluster="staging",instance="c"}', values: 1x42}
      - {series: 'permitd_leader{job="permitd",namespace="staging",instance="d"}', values: 1x42}
      - {series: 'permitd_leader{job="twice",instance="a",prometheus_replica="0"}', values: 1x42}
      - {series: 'permitd_leader{job="twice",instance="a",prometheus_replica="1"}', values: 1x42}
    promql_expr_test:
      - {expr: &split 'ALERTS{alertname="PermitdTwoLeaders",alertstate="firing"}', eval_time: 230s}
      - expr: *split
        eval_time: 4m
        exp_samples:
          - {labels: 'ALERTS{alertname="PermitdTwoLeaders",alertstate="firing",job="split",severity="ticket"}', value: 1}
      - {expr: *split, eval_time: 5m}

  # Prometheus scrapes once a minute by default, and keeps the last sample of a removed pod for 126 s.
  - name: a clean deploy of two servers fires nothing, while the last samples of the old pods linger
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="old-leader"}', values: &old 1x72 stale}
      - {series: 'permitd_build_info{instance="old-follower"}', values: *old}
      - {series: 'permitd_build_info{instance="new-leader"}', values: &new _x60 1x440}
      - {series: 'permitd_build_info{instance="new-follower"}', values: *new}
      - {series: 'permitd_leader{instance="old-leader"}', values: *old}
      - {series: 'permitd_leader{instance="old-follower"}', values: 0x72 stale}
      - {series: 'permitd_leader{instance="new-leader"}', values: *new}
      - {series: 'permitd_leader{instance="new-follower"}', values: _x60 0x440}
      - {series: 'permitd_leader_connected{instance="old-follower"}', values: *old}
      - {series: 'permitd_leader_connected{instance="new-follower"}', values: *new}
      - {series: 'permitd_nodes_configured{instance="old-leader"}', values: 3x72 stale}
      - {series: 'permitd_nodes_configured{instance="new-leader"}', values: _x60 3x440}
      - {series: 'permitd_nodes_in_quorum{instance="old-leader"}', values: 3x72 stale}
      - {series: 'permitd_nodes_in_quorum{instance="new-leader"}', values: _x60 2 3x439}
      # The old leader's last scrape saw trouble that was over a moment later.
      - {series: 'permitd_semaphore_over_committed{instance="old-leader",semaphore="db"}', values: &brief 0x59 1x12 stale}
      - {series: 'permitd_node_hosts_down{instance="old-leader",node="s1+s2+s3/main"}', values: *brief}
      - {series: 'permitd_file_unusable{instance="old-leader",file="declare"}', values: *brief}
      - {series: 'permitd_semaphore_throttled_wait_seconds{instance="old-leader",semaphore="db"}', values: 0x59 901x12 stale}
    promql_expr_test:
      - {expr: &ever 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))', eval_time: 80m}

  - name: a single server that was replaced is not missed an hour later
    interval: 10s
    input_series:
      - {series: 'permitd_build_info{instance="old"}', values: *old}
      - {series: 'permitd_build_info{instance="new"}', values: *new}
    promql_expr_test:
      - {expr: *ever, eval_time: 80m}

  - name: an unusable file fires until it is mended, but not a certificate that is replaced before its key
    interval: 1m
    input_series:
      - {series: 'permitd_file_unusable{instance="a",file="declare"}', values: 0x20}
      - {series: 'permitd_file_unusable{instance="b",file="declare"}', values: 1x9 0x10}
      - {series: 'permitd_file_unusable{instance="b",file="tls-cert"}', values: 0x3 1 1 0x14}
    alert_rule_test:
      - eval_time: 5m
        alertname: PermitdFileUnusable
        exp_alerts:
          - exp_labels: {instance: b, file: declare, severity: ticket}
            exp_annotations:
              summary: b cannot use the file of --declare
              description: Its log says why. Correct the file soon, because the server may not restart with it.
      - {eval_time: 10m, alertname: PermitdFileUnusable}

  - name: denials fire only if they go on, and nobody else passes the policy
    interval: 1m
    input_series:
      - {series: 'permitd_acquires_total{semaphore="all",outcome="granted"}', values: 0+9x5 45x20}
      - {series: 'permitd_acquires_total{semaphore="all",outcome="denied_by_policy"}', values: _x5 1+1x20}
      - {series: 'permitd_acquires_total{semaphore="heavy/*",outcome="weight_exceeds_limit"}', values: 0+9x25}
      - {series: 'permitd_acquires_total{semaphore="absurd",outcome="policy_failed"}', values: 0+9x25}
      - {series: 'permitd_acquires_total{semaphore="costly",outcome="cost_exceeds_burst"}', values: 0+9x25}
      - {series: 'permitd_acquires_total{semaphore="some",outcome="denied_by_policy"}', values: 0+99x25}
      - {series: 'permitd_acquires_total{semaphore="some",outcome="granted"}', values: 0+1x25}
      - {series: 'permitd_acquires_total{semaphore="full",outcome="denied_by_policy"}', values: 0+9x25}
      - {series: 'permitd_acquires_total{semaphore="full",outcome="no_permit"}', values: 0+1x25}
      - {series: 'permitd_acquires_total{semaphore="once",outcome="denied_by_policy"}', values: 1x14 2x10}
      - {series: 'permitd_acquires_total{semaphore="burst",outcome="granted"}', values: 7x25}
      - {series: 'permitd_acquires_total{semaphore="burst",outcome="denied_by_policy"}', values: _x14 4x10}
      - {series: 'permitd_acquires_total{semaphore="newly-scraped",outcome="granted"}', values: _x14 7x10}
      - {series: 'permitd_acquires_total{semaphore="newly-scraped",outcome="denied_by_policy"}', values: _x14 4x10}
    promql_expr_test:
      - expr: 'count by (semaphore) (ALERTS{alertname="PermitdDeniesEverybody",alertstate="firing",severity="ticket"})'
        eval_time: 21m
        exp_samples:
          - {labels: '{semaphore="all"}', value: 1}
          - {labels: '{semaphore="heavy/*"}', value: 1}
          - {labels: '{semaphore="absurd"}', value: 1}
          - {labels: '{semaphore="costly"}', value: 1}
          - {labels: '{semaphore="burst"}', value: 1}

  - name: a certificate fires from the server's warning until it is replaced, also after it has expired
    interval: 1m
    input_series:
      - {series: 'permitd_certificate_expiry_timestamp_seconds{instance="a",certificate="tls-cert"}', values: 9000x30}
      - {series: 'permitd_certificate_expiring{instance="a",certificate="tls-cert"}', values: 0x30}
      - {series: 'permitd_certificate_expiry_timestamp_seconds{instance="a",certificate="redis-cert"}', values: 900x30}
      - {series: 'permitd_certificate_expiring{instance="a",certificate="redis-cert"}', values: 1x20 0x9}
    alert_rule_test:
      - eval_time: 6m
        alertname: PermitdCertificateExpires
        exp_alerts: &expires
          - exp_labels: {instance: a, certificate: redis-cert, severity: ticket}
            exp_annotations:
              summary: The --redis-cert of a is valid until 1970-01-01 00:15:00 +0000 UTC
              description: New connections fail after that. Replace the files of the certificate and its key.
      - {eval_time: 20m, alertname: PermitdCertificateExpires, exp_alerts: *expires}
      - {eval_time: 22m, alertname: PermitdCertificateExpires}

  - name: a pause fires after an hour, also if its jobs give up, but not if nobody waits or once it has ended
    interval: 1m
    input_series:
      - {series: 'permitd_semaphore_paused{semaphore="forgotten"}', values: 1x64 0x5}
      - {series: 'permitd_semaphore_paused_waiters{semaphore="forgotten"}', values: 2x64 0x5}
      - {series: 'permitd_semaphore_paused{semaphore="hourly"}', values: 1x70}
      - {series: 'permitd_semaphore_paused_waiters{semaphore="hourly"}', values: 1x4 0x54 1x4 0x5}
      - {series: 'permitd_semaphore_paused{semaphore="unused"}', values: 1x70}
      - {series: 'permitd_semaphore_paused_waiters{semaphore="unused"}', values: 0x70}
      - {series: 'permitd_semaphore_paused{semaphore="brief"}', values: 1x50 0x19}
      - {series: 'permitd_semaphore_paused_waiters{semaphore="brief"}', values: 9x50 0x19}
    promql_expr_test:
      - expr: &paused 'count by (semaphore) (ALERTS{alertname="PermitdPaused",alertstate="firing",severity="ticket"})'
        eval_time: 59m
      - expr: *paused
        eval_time: 61m
        exp_samples:
          - {labels: '{semaphore="forgotten"}', value: 1}
          - {labels: '{semaphore="hourly"}', value: 1}
      - {expr: *paused, eval_time: 66m, exp_samples: [{labels: '{semaphore="hourly"}', value: 1}]}

  - name: a loss or a failure before the first scrape of its series fires, but not the old counts of a new target
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{instance="known"}', values: 1x30}
      - {series: 'permitd_leases_lost_total{instance="known",reason="expired",semaphore="new"}', values: _x20 1x10}
      - {series: 'permitd_leases_lost_total{instance="known",reason="expired",semaphore="sound"}', values: _x20 0x10}
      - {series: 'permitd_leases_lost_total{instance="known",reason="broken",semaphore="sound"}', values: _x20 1x10}
      - {series: 'permitd_leases_lost_total{instance="known",reason="expired",semaphore="old"}', values: 3x30}
      - {series: 'permitd_policy_failures_total{instance="known",policy="new",kind="trap"}', values: _x20 1x10}
      - {series: 'permitd_build_info{instance="started"}', values: _x20 1x10}
      - {series: 'process_start_time_seconds{instance="started"}', values: _x20 1170x10}
      - {series: 'permitd_leases_lost_total{instance="started",reason="expired",semaphore="early"}', values: _x20 1x10}
      - {series: 'permitd_build_info{instance="added"}', values: _x20 1x10}
      - {series: 'process_start_time_seconds{instance="added"}', values: _x20 0x10}
      - {series: 'permitd_leases_lost_total{instance="added",reason="expired",semaphore="past"}', values: _x20 7x10}
      - {series: 'permitd_policy_failures_total{instance="added",policy="past",kind="trap"}', values: _x20 7x10}
    promql_expr_test:
      - expr: &early 'count by (alertname, semaphore, policy) (ALERTS{alertstate="firing"})'
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="PermitdLeasesLost",semaphore="new"}', value: 1}
          - {labels: '{alertname="PermitdLeasesLost",semaphore="early"}', value: 1}
          - {labels: '{alertname="PermitdPolicyFails",policy="new"}', value: 1}
      - {expr: *early, eval_time: 26m}
  - name: the early loss and failure of a young server fire once, and not again five minutes after a missed scrape
    interval: 1m
    input_series:
      - {series: 'permitd_build_info{instance="a"}', values: 1 1 stale 1x10}
      - {series: 'process_start_time_seconds{instance="a"}', values: 0 0 stale 0x10}
      - {series: 'permitd_leases_lost_total{instance="a",reason="expired",semaphore="early"}', values: 1 1 stale 1x10}
      - {series: 'permitd_policy_failures_total{instance="a",policy="early",kind="trap"}', values: 1 1 stale 1x10}
    promql_expr_test:
      - expr: *early
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="PermitdLeasesLost",semaphore="early"}', value: 1}
          - {labels: '{alertname="PermitdPolicyFails",policy="early"}', value: 1}
      - {expr: *early, eval_time: 7m}

  - name: a suggested command quotes the name
    interval: 1m
    input_series:
      - {series: 'permitd_semaphore_stalled{semaphore="Bob''s a\\b"}', values: 1x9}
      - {series: 'permitd_semaphore_starved_seconds{semaphore="Bob''s a\\b"}', values: 4000x9}
    alert_rule_test:
      - eval_time: 9m
        alertname: PermitdStalled
        exp_alerts:
          - exp_labels: {severity: page, semaphore: Bob's a\b}
            exp_annotations:
              summary: Bob's a\b is stuck
              description: >-
                Somebody waits, and for longer than the longest TTL nothing was granted, renewed or released.
                `permitd ps -- 'Bob'\''s a'\\'b'` lists the holders,
                `permitd revoke` stops one, `permitd break` frees the permits of one that is gone.
                For a template or _other, `permitd ls | grep stalled` finds the names.
      - eval_time: 9m
        alertname: PermitdStarving
        exp_alerts:
          - exp_labels: {severity: ticket, semaphore: Bob's a\b}
            exp_annotations:
              summary: Bob's a\b has granted nothing for an hour, and somebody waits
              description: >-
                Its holders live, but may hang: `permitd ps -- 'Bob'\''s a'\\'b'`.
                `hold_max` ends such leases by itself.
