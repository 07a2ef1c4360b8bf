# Alerts for Prometheus (`rule_files`). They expect the nodes as targets of a job whose name begins with `datad`,
# scraped from `/-/metrics`.
#
# Every node reports cluster-wide values such as `datad_under_replicated`, so
# the rules use the maximum, not the sum.
groups:
  - name: datad-gossip
    rules:
      - alert: DatadNodeDown
        expr: up{job=~"datad.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          action: "The other nodes serve its keys and restore its replicas. Restart it, or remove it permanently with `datad-gossip members --remove NODE`."

      - alert: DatadCertificateExpires
        expr: datad_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the {{ $labels.kind }} certificate of {{ $labels.instance }} expires within three weeks, or has expired"
          action: "Renew it. `datad-gossip doctor` shows the date. A node reloads its HTTPS certificate by itself."

      - alert: DatadRepairsPaused
        expr: max by (job) (datad_repairs_paused) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "repairs are paused because too many nodes failed at once"
          action: "Check the network and power of the failed nodes. `datad-gossip status` shows how long the pause lasts."

      - alert: DatadUnderReplicated
        # A full cache and a pin that the origin lacks do not count.
        expr: max by (job) (datad_awaiting_repair) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} keys are under-replicated"
          action: "`datad-gossip keys --under-replicated` lists them with the reason."

      - alert: DatadErrors
        expr: |
          sum by (job) (rate(datad_http_requests_total{kind="data",status="5xx"}[5m]))
            > 0.01 * sum by (job) (rate(datad_http_requests_total{kind="data"}[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "more than 1% of data requests fail"
          action: "`datad-gossip doctor` names the source and the cause. Usually an origin is down and the keys are not cached."

      - alert: DatadSlowRequests
        expr: |
          sum by (job, source) (rate(datad_source_slow_total[5m]))
            > 0.1 * sum by (job, source) (rate(datad_source_requests_total[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "more than 10% of the requests for {{ $labels.source }} wait for over 2 s"
          action: "`datad-gossip doctor` shows what they wait for."

      - alert: DatadDamagedData
        expr: increase(datad_damage_found_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found corrupt replicas and is restoring them"
          action: "Its disk may be failing: check its kernel log and `smartctl`."

      - alert: DatadDegraded
        expr: datad_degraded > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is degraded and cannot store keys"
          action: "`datad-gossip doctor` shows the cause. The node recovers by itself once that is fixed."

      - alert: DatadOriginProblem
        expr: count by (job, kind) (datad_origin_problems > 0)
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes cannot use an origin: {{ $labels.kind }}"
          action: "`datad-gossip doctor` names the origin. If it is `unreachable`, other nodes reach it: check the network of the node that it names."

      - alert: DatadPeerUnreachable
        expr: datad_peers_unreachable > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} live members"
          action: "`datad-gossip doctor` names them. Allow UDP between the nodes in both directions."

      - alert: DatadDiskTooSmall
        expr: datad_keys_too_large > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "some keys are larger than the whole disk of {{ $labels.instance }}"
          action: "They go to nodes with enough space. Give this node a larger disk or `--cache-size`."

      - alert: DatadVanishedData
        expr: increase(datad_vanished_keys_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "keys have vanished from the data folder of {{ $labels.instance }}"
          action: "They are restored from replicas. Find out what deletes files there."

      - alert: DatadWaiting
        expr: datad_waiting_for > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs operator action"
          action: "`datad-gossip status` shows what it is waiting for."

      - alert: DatadClocksApart
        expr: max by (job) (datad_clocks_apart) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "clock skew between nodes exceeds one minute"
          action: "Pins and forgets are ordered by time: the wrong one may win. `datad-gossip status` names the node; check its NTP setup."

      - alert: DatadSettingsDiffer
        expr: datad_settings_differ > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has cluster-wide settings that differ from other nodes"
          action: "`datad-gossip status` shows both values. Surplus replicas are kept until the settings match."

      - alert: DatadSplit
        expr: |
          max by (job) (datad_members{state="serving"}) != min by (job) (datad_members{state="serving"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "the nodes disagree about who is a member"
          action: "Compare `datad-gossip members` at several nodes: the network is partitioned, possibly in one direction only."

      - alert: DatadStuckThread
        expr: datad_stuck_threads > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "a thread of {{ $labels.instance }} is blocked; the process will abort and must be restarted"
          action: "Report a bug and attach the node's log."

      - alert: DatadOriginFails
        expr: |
          sum by (job, origin) (rate(datad_origin_errors_total[10m]))
            > 0.5 * sum by (job, origin) (rate(datad_origin_fetches_total[10m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "most fetches from the origin `{{ $labels.origin }}` fail"
          action: "Cached keys are still served. `datad-gossip keys --failed` shows the reasons."

      - alert: DatadUpdatesWait
        expr: datad_updates_oldest_seconds{state="waiting"} > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "an update has been queued at {{ $labels.instance }} for more than 15 minutes"
          action: "`datad-gossip status` shows which lane is full. `datad-gossip keys --fetching` lists the running fetches."

      - alert: DatadLossyLink
        expr: |
          rate(datad_peer_lost_packets_total[5m]) > 0.05 * rate(datad_peer_sent_packets_total[5m])
            and rate(datad_peer_sent_packets_total[5m]) > 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "packet loss from {{ $labels.instance }} to {{ $labels.peer }} exceeds 5%"
          action: "Requests between them are slow. Check the network between the two machines."

      - alert: DatadActorFails
        expr: increase(datad_actor_restarts_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "the {{ $labels.actor }} of {{ $labels.instance }} crashed and was restarted"
          action: "Report a bug and attach the node's log. After six failures in a minute the node exits."

      - alert: DatadStoreFailing
        expr: datad_actor_store_failing > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot use the store of the actor type {{ $labels.type }}"
          action: "`datad-gossip doctor` shows the error. Other nodes host the type if they can."

      - alert: DatadLoaderFails
        expr: |
          rate(datad_typed_cache_load_errors_total[5m]) > 0.5 * rate(datad_typed_cache_loads_total[5m])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "most loads of the cache {{ $labels.cache }} fail at {{ $labels.instance }}"
          action: "`datad-gossip doctor` with the admin token shows the latest key and its error."

      - alert: DatadHandlerBlocked
        expr: datad_actor_oldest_handler_seconds > 5
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "a handler of the actor type {{ $labels.type }} is blocked at {{ $labels.instance }}"
          action: "`datad-gossip doctor` with the admin token names the actor. Check the service that it calls."

      - alert: DatadMessageStuck
        expr: datad_actor_stuck_messages > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "a message to an actor of the type {{ $labels.type }} keeps failing at {{ $labels.instance }}"
          action: "`datad-gossip actors {{ $labels.type }} --pending` shows its error. Fix the cause, or discard the message."

      - alert: DatadMessagesLate
        expr: datad_actor_oldest_due_seconds > 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "messages or timers of the actor type {{ $labels.type }} are late at {{ $labels.instance }}"
          action: "`datad-gossip doctor` shows whether a handler is blocked, fails, or is overloaded."

      - alert: DatadActorOverloaded
        expr: datad_actor_longest_queue >= 100
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "at least 100 calls and messages wait for one actor of the type {{ $labels.type }} at {{ $labels.instance }}"
          action: "`datad-gossip actors` with the admin token names it. Spread its work over more ids, or make its handler faster."

      - alert: DatadActorStateLost
        expr: increase(datad_actor_losses_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "actors of the type {{ $labels.type }} have lost their state, according to {{ $labels.instance }}"
          action: "`datad-gossip doctor` and the node's log have the reason."
