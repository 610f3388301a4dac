# Alerting rules for Prometheus. Add this file to `rule_files`, and adapt the thresholds to your work.
# The pages that the descriptions name are in docs/operations of the manual.
groups:
  - name: tidings-links
    rules:
      - alert: TidingsNodeDown
        # Only nodes have this metric, so the rule needs no name of a scrape job.
        expr: up == 0 and on (job, instance) last_over_time(tidings_build_info[1d])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot reach the node.
      - alert: TidingsNodeAlone
        expr: tidings_alone == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The node reaches no other node.
          description: "`tidings doctor` shows the reason."
      - alert: TidingsNoMajority
        expr: tidings_majority == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Claims and serial jobs wait, because the node reaches no majority of the voters.
          description: "`tidings voters` shows which are missing."
      - alert: TidingsLinkMissing
        expr: tidings_links_missing > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The node has no link to a live peer.
          description: "`tidings nodes` shows the reason."
      - alert: TidingsPeersMissing
        # It assumes one scrape job for each cluster.
        expr: tidings_peers < on (job) group_left () (count by (job) (tidings_peers) - 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The node does not see all running nodes, so the network is partitioned.
      - alert: TidingsOutages
        expr: increase(tidings_messages_resent_total[15m]) > 0 or tidings_peers_held > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The node keeps bridging outages.
          description: Check the network.
      - alert: TidingsHandshakesFail
        expr: increase(tidings_handshake_failures_total[10m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Attempts to link fail ({{ $labels.reason }}).
          description: If they are refused, a certificate is wrong, revoked or expired, or an outsider tries to connect. Otherwise a peer or seed does not answer.
      - alert: TidingsHandshakeFlood
        expr: rate(tidings_incoming_handshakes_total{answer=~"retried|ignored"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Many nodes are starting at once, or someone is flooding the cluster port.
      - alert: TidingsFaultyPeer
        expr: increase(tidings_link_violations_total[15m]) > 0 or increase(tidings_gossip_malformed_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A peer is faulty, or runs an incompatible version.
          description: The log names the peer.
      - alert: TidingsViewsDiffer
        expr: >-
          min by (job) (tidings_cluster_members) < 0.9 * max by (job) (tidings_cluster_members)
          or min by (job) (tidings_topics) < 0.9 * max by (job) (tidings_topics)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The nodes disagree about subscriptions.
          description: See troubleshooting.md.

  - name: tidings-messages
    rules:
      - alert: TidingsLimitReached
        expr: tidings_limit_reached == 1
        labels: {severity: warning}
        annotations:
          summary: The node refuses something because of the limit {{ $labels.limit }}.
          description: "`tidings doctor` names the remedy, and the identity that holds the most."
      - alert: TidingsMessagesDropped
        # The two excluded reasons also occur in a healthy cluster.
        expr: increase(tidings_messages_dropped_total{reason!~"session_ended|congested"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Messages were lost ({{ $labels.reason }}).
          description: The reference of metrics says what to do for each reason.
      - alert: TidingsSlowConsumers
        expr: increase(tidings_slow_consumers_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Clients read too slowly and were disconnected.
          description: The log names them.
      - alert: TidingsQueuesFilling
        # Set this to 40 % of `limits.waiting_bytes_max`, because one queue gets at most half of that.
        expr: tidings_waiting_bytes > 0.4 * 256 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Subscribers or links are not keeping up.
          description: See sizing.md.
      - alert: TidingsRateLimited
        expr: increase(tidings_rate_limited_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: An agent exceeds its publish rate, perhaps because it is in a loop.
          description: The log names the agent.
      - alert: TidingsKeptMessagesRefused
        expr: increase(tidings_kept_refused_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The store of kept messages is full, or the clocks of the nodes differ widely.

  - name: tidings-jobs
    rules:
      - alert: TidingsJobStoreFailing
        expr: tidings_job_store_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node cannot use its store of jobs.
          description: "`tidings doctor` names the cause. See job-store.md."
      - alert: TidingsJobsRefused
        expr: increase(tidings_jobs_refused_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: The node has refused jobs, because its store has failed or has reached a limit.
      - alert: TidingsJobsLackCopies
        expr: tidings_jobs_lacking_copies > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Some jobs would be lost with this node.
          description: The other nodes are unreachable or full, or have `jobs.takes_copies = false`.
      - alert: TidingsJobsFail
        expr: increase(tidings_jobs_ended_total{state=~"failed|expired"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Jobs have {{ $labels.state }}.
          description: The dashboard shows the last error of each job.
      - alert: TidingsTopicStuck
        # It needs `metrics.topics_max`. Mail is left out, because it waits for agents that are away.
        expr: tidings_topic_jobs_oldest_ready_seconds{topic!~"mail\\..*"} > 900
        labels: {severity: warning}
        annotations:
          summary: A job on {{ $labels.topic }} has waited {{ $value | humanizeDuration }} for a worker.
          description: The topic has no workers, or too few.
      - alert: TidingsJobsStuck
        # For nodes without `metrics.topics_max`.
        expr: tidings_jobs_oldest_ready_seconds > 900 unless on (job, instance) tidings_topic_jobs_ready
        labels: {severity: warning}
        annotations:
          summary: A job has waited {{ $value | humanizeDuration }} for a worker.
          description: "`tidings job list --summary` shows its topic."
      - alert: TidingsScheduleFails
        expr: increase(tidings_schedule_runs_total{outcome=~"skipped|failed"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The runs of a schedule hang, find no worker or fail.
          description: "`tidings job list --state waiting` shows which one."

  - name: tidings-security
    rules:
      - alert: TidingsCertificateExpires
        # Exclude ephemeral nodes, whose certificates last a day.
        expr: tidings_certificate_expiry_seconds - time() < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: The node's certificate expires within a week.
          description: See certificates.md.
      - alert: TidingsClientCertificateExpires
        expr: tidings_client_certificate_expiry_seconds - time() < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: The certificate that the node shows to clients expires within a week.
          description: Renew the files of `gateway.tls`.
      - alert: TidingsReloadFails
        expr: tidings_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node cannot load its changed settings or certificates, so a restart may fail.
          description: "`tidings reload` names the problem."
      - alert: TidingsRenewalFails
        expr: tidings_certificate_renewal_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node cannot renew its certificate.
          description: The first node is down, or lacks the authority's key. `tidings doctor` says which.
      - alert: TidingsAuthorityExpires
        expr: tidings_authority_expiry_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The authority's certificate expires within a month.
          description: See certificates.md.
      - alert: TidingsClientsRefused
        expr: increase(tidings_authentication_failures_total[5m]) > 0 or increase(tidings_denied_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Clients send wrong credentials, or attempt what their role forbids.
      - alert: TidingsKeySetFails
        expr: tidings_key_sets_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node cannot fetch a key set, or the set has no usable key, so users may be unable to log in.
          description: "`tidings doctor` names the key and the cause."
      - alert: TidingsKeyUnreadable
        expr: tidings_key_set_unreadable_keys > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node cannot read a key of a key set, and refuses its tokens.
          description: "`tidings doctor` names the key."
      - alert: TidingsRevocationsNearlyFull
        expr: tidings_token_revocations > 400000
        labels: {severity: warning}
        annotations:
          summary: The node will soon refuse to revoke further logins.
          description: Revoke whole users instead of single logins, because that takes only one entry for each user.
      - alert: TidingsPoliciesDiffer
        expr: min by (job) (tidings_policy_version) < max by (job) (tidings_policy_version)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Some nodes have not received the newest policy.

  - name: tidings-node
    rules:
      - alert: TidingsNodeRestarts
        expr: changes(tidings_start_time_seconds[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: The node keeps restarting.
      - alert: TidingsSpansDropped
        expr: increase(tidings_spans_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The trace collector is unreachable or too slow.
      - alert: TidingsLogIncomplete
        expr: increase(tidings_log_lines_lost_total{reason="unwritten"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The node cannot write its log.
