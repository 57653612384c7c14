# SPDX-License-Identifier: Apache-2.0
#
# Alerts for a cluster whose members Prometheus scrapes as the job "cleat":
#
#   scrape_configs:
#     - job_name: cleat
#       static_configs: [{targets: ["db1:2382", "db2:2382", "db3:2382"]}]
#
# The setting listen-metrics opens that port; see docs/operate/monitoring.md.
# Every fault that `cleatctl status` reports raises one of these alerts. Those that select
# cleat_findings by code leave the judgment to cleatd; see docs/reference/findings.md.
# The runbooks are also installed as /usr/share/doc/cleat/docs/operate/alerts.md.
# Test the rules with `promtool test rules cleat.rules_test.yml`.
groups:
  - name: cleat
    rules:
      - alert: CleatMemberDown
        expr: up{job="cleat"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} is down."
          description: "The cluster works as long as a majority of its members is up. See the log of the member: journalctl -u cleatd."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberdown"
      - alert: CleatMemberNotScraped
        # A member without a leader may have an outdated list. Agents are targets, but no members.
        expr: |
          max by (job) (
            count by (job, instance) (etcd_network_known_peers{job="cleat"})
              and on (job, instance) etcd_server_has_leader{job="cleat"} == 1) + 1
          - count by (job) (up{job="cleat"} unless on (job, instance) cleat_agent_refused_total{job="cleat"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no target for {{ $value }} of the cleat members."
          description: "cleatctl status lists the members. Start those that are down, and add the others to the job."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmembernotscraped"
      - alert: CleatNotScraped
        expr: absent(up{job="cleat"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no target for any cleat member: the cluster may be down, and no other alert can fire."
          description: "Check that the members run, and that the name of their job is the one in these rules."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatnotscraped"
      - alert: CleatFindingsMissing
        expr: etcd_server_has_leader{job="cleat"} unless on (job, instance) cleat_findings{job="cleat"}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} exports no findings: the alerts that use them cannot fire for it."
          description: "Upgrade the member to the version of these rules, or stop dropping the metric cleat_findings."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfindingsmissing"
      - alert: CleatMemberUnreachable
        # ALERTS also has the pending alerts. Those named here explain why a member is unreachable.
        expr: |
          count by (job, server_id) (cleat_member_reachable{job="cleat"} == 0)
          unless on (job) ALERTS{alertname=~"CleatMemberDown|CleatMemberNotScraped|CleatNoLeader|CleatMemberCorrupt|CleatSecondCluster"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.server_id }} is unreachable from {{ $value }} of the other members."
          description: "The next election may fail. cleatctl status on those members shows the error."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberunreachable"
      - alert: CleatQuorumAtRisk
        # The rule uses the first of these that is available:
        #   1. the number of voters that the leader reaches;
        #   2. the number that each other member reaches, of which one that is too low suffices;
        #   3. the targets other than agents, if all members are down or of an older version.
        # A member without peers is ignored in this choice, because it may be a new machine.
        expr: |
          max by (job) (
            sum by (job, instance) (cleat_member_reachable{job="cleat", role="voter"})
              <= floor(count by (job, instance) (cleat_member_reachable{job="cleat", role="voter"}) / 2) + 1
            and on (job, instance) cleat_member_reachable{job="cleat", role="voter"} == 0
            unless on (job, instance) (
              etcd_server_is_leader{job="cleat"} == 0 and on (job) (
                etcd_server_is_leader{job="cleat"} == 1
                and on (job, instance) count by (job, instance) (cleat_member_reachable{job="cleat"}) > 1))
          ) or (
            sum by (job) (up{job="cleat"} unless on (job, instance) cleat_agent_refused_total{job="cleat"})
              <= floor(count by (job) (up{job="cleat"} unless on (job, instance) cleat_agent_refused_total{job="cleat"}) / 2) + 1
            and min by (job) (up{job="cleat"}) == 0
            unless on (job) count by (job, instance) (cleat_member_reachable{job="cleat"}) > 1
          )
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
          description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
      - alert: CleatNoLeader
        expr: etcd_server_has_leader{job="cleat"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "cleat member {{ $labels.instance }} has no leader: it refuses writes and linearizable reads."
          description: "The member is cut off from the others, or the cluster has no quorum."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatnoleader"
      - alert: CleatLeaderNotCommitting
        expr: cleat_raft_leader_uncommitted_seconds{job="cleat"} > 60
        labels: {severity: critical}
        annotations:
          summary: "cleat member {{ $labels.instance }} has led for {{ $value | humanizeDuration }} without committing an entry: writes and linearizable reads fail."
          description: "No majority stores its log. Start the members that are down; cleatctl status shows which ones are behind."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatleadernotcommitting"
      - alert: CleatLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="cleat"}[15m]) >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} saw {{ $value | humanize }} leader changes in 15 minutes."
          description: "The usual cause is a slow disk or network: see cleat_raft_log_slow_total and cleat_raft_log_hung_total."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatleaderchanges"
      - alert: CleatCorrupt
        expr: max by (job, server_id) (etcd_debugging_server_alarms{job="cleat", alarm_type="CORRUPT"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The CORRUPT alarm is raised for cleat member {{ $labels.server_id }}: writes are refused."
          description: "If cleatctl alarm list names member 0, remove no member: it is unknown whose data is intact, or a take-over with cleat 0.1.0 has fenced the cluster. Otherwise replace the named member and keep its data directory; run cleatctl alarm disarm only after the next comparison has passed."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcorrupt"
      - alert: CleatCorruptionCheckStale
        # The leader's setting decides whether the check runs. The age is 0 for a sole
        # member and a disabled check. Unchanged data is compared every 4 hours.
        expr: |
          max by (job) (
            cleat_hash_comparison_age_seconds{job="cleat"} > 12 * 3600 + 2 * cleat_hash_interval_seconds{job="cleat"}
              and etcd_server_is_leader{job="cleat"} == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The data of the cleat members has not been compared for {{ $value | humanizeDuration }}: corruption would go unnoticed."
          description: "A comparison needs all members and one leader from start to end. See cleatctl status and the log of the leader."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcorruptioncheckstale"
      - alert: CleatScrubFailing
        expr: sum without (code, severity) (cleat_findings{job="cleat", code="scrub-failing"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} cannot verify all its files: corruption would go unnoticed."
          description: "Its scrub fails or does not finish. cleatctl status has the cause."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatscrubfailing"
      - alert: CleatMemberRepaired
        expr: max by (job) (cleat_repairs_recent{job="cleat"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A corrupt cleat member was replaced in the last 24 hours."
          description: "The repair needs no help. cleatctl status names the member and the cause; check its disk."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberrepaired"
      - alert: CleatMemberCorrupt
        expr: cleat_member_corrupt{job="cleat"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "cleat on {{ $labels.instance }} has a corrupt file, and is not being repaired."
          description: "cleatctl status on that machine says what the repair waits for, and what to do."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmembercorrupt"
      - alert: CleatRepairUnfinished
        expr: max by (job) (cleat_repairs_unfinished{job="cleat"}) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "A cleat member was removed for its repair, and is not back: the cluster tolerates fewer failures."
          description: "cleatctl status names the member and says what to do."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatrepairunfinished"
      - alert: CleatMaintenanceTurnTooLong
        expr: max by (job) (cleat_findings{job="cleat", code="maintenance-too-long"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A cleat member has had the turn for maintenance for more than 30 minutes: the others cannot reboot."
          description: "cleatctl status names the member and says why its turn has not ended."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmaintenanceturntoolong"
      - alert: CleatRefusedStart
        expr: max by (job, server_id, reason) (cleat_refused_starts{job="cleat"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.server_id }} was started on a copied or restored disk ({{ $labels.reason }})."
          description: "That process has exited. cleatctl status says where it ran and what to do."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatrefusedstart"
      - alert: CleatSecondCluster
        expr: cleat_other_clusters{job="cleat"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "cleat on {{ $labels.instance }} has found a second cluster where it expects its own: clients may write to either."
          description: "cleatctl status names it and says what to do."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatsecondcluster"
      - alert: CleatNoSpace
        expr: max by (job, server_id) (etcd_debugging_server_alarms{job="cleat", alarm_type="NOSPACE"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "cleat member {{ $labels.server_id }} is out of space: puts are refused."
          description: "cleatctl status says whether to remove files outside its data directory, or to delete keys and compact. The alarm then clears by itself."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatnospace"
      - alert: CleatDiskLow
        expr: sum without (code, severity) (cleat_findings{job="cleat", code=~"disk-filled-by-others|disk-full|disk-low"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Free disk space of cleat member {{ $labels.instance }} is low."
          description: "Writes are refused when it falls below the reserve (reserve-bytes)."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatdisklow"
      - alert: CleatQuotaLow
        expr: sum without (code, severity) (cleat_findings{job="cleat", code="quota-low"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} has used more than 90% of its storage quota."
          description: "Delete keys and compact, or raise quota-backend-bytes."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquotalow"
      - alert: CleatTeamAtLimit
        expr: max by (job, kind, subject) (cleat_limit_findings{job="cleat", code=~"limit-.*-reached"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} has reached its limit in cleat ({{ $labels.kind }}): its requests are refused or delayed."
          description: "Other teams are not affected. cleatctl status has the next step."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatteamatlimit"
      - alert: CleatTeamNearLimit
        # It includes a limit that is reached, for a team that keeps crossing it.
        expr: |
          max by (job, kind, subject) (cleat_limit_findings{job="cleat", code=~"limit-.*"}) > 0
          unless on (job, kind, subject) ALERTS{alertname="CleatTeamAtLimit", alertstate="firing"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} is near its limit in cleat ({{ $labels.kind }})."
          description: "At the limit, its requests are refused or delayed. cleatctl status has the next step."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatteamnearlimit"
      - alert: CleatSlowLog
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="cleat"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Raft log writes of cleat member {{ $labels.instance }} are slow: p99 is {{ $value | humanizeDuration }}."
          description: "Slow log writes can delay every write of the cluster. Give the member a faster disk of its own."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatslowlog"
      - alert: CleatLogHung
        expr: increase(cleat_raft_log_hung_total{job="cleat"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A raft log write of cleat member {{ $labels.instance }} hung."
          description: "The member stopped talking to the others so that one of them could lead. Check its disk."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatloghung"
      - alert: CleatFailedRequests
        expr: |
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job="cleat", grpc_code=~"Internal|Unavailable|DataLoss|ResourceExhausted"}[5m]))
            > 0.05 * sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job="cleat"}[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of {{ $labels.grpc_method }} requests to cleat member {{ $labels.instance }} fail."
          description: "Unless CleatTeamAtLimit fires too, the log of the member has the reason: journalctl -u cleatd."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfailedrequests"
      - alert: CleatSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (job, instance, type, le)
            (rate(etcd_server_request_duration_seconds_bucket{job="cleat", type!~"Lock|Campaign|Compact|Hash|HashKV"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.type }} requests to cleat member {{ $labels.instance }} are slow: p99 is {{ $value | humanizeDuration }}."
          description: "Compare with the raft log writes (CleatSlowLog) and the CPU load of the member."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatslowrequests"
      - alert: CleatCertificateExpires
        # A member renews its certificate before the last fifth of cert-ttl, unless it expires with the CA.
        # Certificates are backdated by 6 minutes. This rule and the next use Prometheus' clock instead of
        # the findings, because a member whose clock is wrong takes its certificates for valid.
        expr: |
          (
            cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", kind="member"} - time()
              < (cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", kind="member"}
                - cleat_pki_certificate_start_timestamp_seconds{job="cleat"} - 360) / 5
            unless on (job, instance) cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", kind="member"}
              == ignoring (kind) cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", kind="intermediate"}
          )
          or cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", kind=~"root|intermediate"} - time() < 60 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.kind }} certificate of cleat member {{ $labels.instance }} expires in {{ $value | humanizeDuration }} and was not renewed."
          description: "A member renews its own certificate, which needs a quorum; its log has the reason. An administrator must replace the CA; cleatctl status says how."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcertificateexpires"
      - alert: CleatCertificateNotYetValid
        expr: max by (job, instance) (cleat_pki_certificate_start_timestamp_seconds{job="cleat"}) - time() > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A certificate of cleat member {{ $labels.instance }} is valid only in {{ $value | humanizeDuration }}: TLS connections fail."
          description: "The clock of that machine is or was ahead, or that of Prometheus is behind. cleatctl status names the certificate."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcertificatenotyetvalid"
      - alert: CleatOutsideCertificates
        expr: |
          sum without (code, severity) (
            cleat_findings{job="cleat", code=~"cert-file-expired|crl-expired|outside-.*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An outside CA, server certificate or revocation list of cleat member {{ $labels.instance }} expires soon, or cannot be loaded."
          description: "cleatctl status on that member names the file."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatoutsidecertificates"
      - alert: CleatClientCertificateExpires
        # Members export only the clients that are due. The series without a name stands for those beyond the limit.
        expr: min by (job, client) (cleat_client_certificate_expiry_timestamp_seconds{job="cleat"}) < +Inf
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ with $labels.client }}cleat client {{ . }}{{ else }}further cleat clients{{ end }} is valid only until {{ $value | humanizeTimestamp }}."
          description: "The client cannot reconnect after that. cleatctl status on a member shows its address, and whether it needs a new certificate or only a restart."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatclientcertificateexpires"
      - alert: CleatHandshakesFail
        expr: sum without (code, severity) (cleat_findings{job="cleat", code="handshakes-failing"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "TLS handshakes of clients keep failing at cleat member {{ $labels.instance }}."
          description: "cleatctl status on that member names the hosts, the cause and the next step."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleathandshakesfail"
      - alert: CleatFilesShort
        expr: os_fd_used{job="cleat"} > 0.8 * os_fd_limit{job="cleat"} or increase(cleat_fd_refused_total{job="cleat"}[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} is short of file descriptors."
          description: "Raise LimitNOFILE, or find the client that leaves connections open."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfilesshort"
      - alert: CleatBackupFailing
        expr: cleat_backup_failing{job="cleat"} == 1 or cleat_backup_continuous_failing{job="cleat"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} cannot make its backups."
          description: "The log of the member has the reason: journalctl -u cleatd."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupfailing"
      - alert: CleatBackupExposure
        # The median, because a member that is cut off does not know what the others have saved.
        expr: quantile by (job) (0.5, sum without (code, severity) (cleat_findings{job="cleat", code=~"backup-behind|backup-failing-and-behind"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of the cleat cluster lacks recent writes."
          description: "They would be lost with the members. cleatctl status shows the cause."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupexposure"
      - alert: CleatBackupGap
        # A member often finds a gap right after its start, before the first scrape: increase() misses that.
        expr: >-
          increase(cleat_backup_gaps_total{job="cleat"}[1h]) > 0
          or (cleat_backup_gaps_total{job="cleat"} > 0 and time() - process_start_time_seconds{job="cleat"} < 3600)
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} could not continue the continuous backup, and has begun again with a base."
          description: "The chain has a gap, was lost, or has changes that the cluster lacks. cleatctl status says which."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupgap"
      - alert: CleatFollowLag
        expr: sum without (code, severity) (cleat_findings{job="cleat", code=~"follow-lag|follow-lag-unknown"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cleat member {{ $labels.instance }} lags behind the cluster that it follows."
          description: "cleatctl follow has stopped, cannot reach its source, or is too slow: systemctl status cleatctl-follow."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfollowlag"
      - alert: CleatFenced
        expr: max by (job) (cleat_findings{job="cleat", code=~"fenced|handed-over"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cleat cluster refuses writes, because a take-over has fenced it."
          description: "Use the cluster that has taken over; cleatctl status names it. If that still follows this one, run cleatctl follow --take-over there again, or cleatctl unfence here."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfenced"
      - alert: CleatAgentFault
        # Agents may have a job of any name.
        expr: cleat_agent_faults > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cleat agent on {{ $labels.instance }} cannot forward the requests of its applications."
          description: "It is logged out, its certificate is refused, it reaches no member with a quorum, or its cluster has handed over. cleatctl status on that machine says which."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatagentfault"
      - alert: CleatMemberFault
        # A fault is left out only while an alert of its own is pending or firing.
        expr: |
          cleat_faults{job="cleat"} > 0
          unless (cleat_faults{check="repair"} and on (job) ALERTS{alertname=~"CleatMemberCorrupt|CleatRepairUnfinished"})
          unless (cleat_faults{check="disk"} and on (job) ALERTS{alertname="CleatNoSpace"})
          unless (cleat_faults{check="cluster"} and on (job, instance) ALERTS{alertname="CleatSecondCluster"})
          unless (cleat_faults{check=~"lag|salvage"} and on (job, instance) ALERTS{alertname="CleatNoLeader"})
          unless (cleat_faults{check=~"trusted-ca-file|cert-file|client-crl-file"}
            and on (job, instance) ALERTS{alertname="CleatOutsideCertificates"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "cleat member {{ $labels.instance }} reports a fault in the check {{ $labels.check }}."
          description: "cleatctl status on that member describes the fault and the next step."
          runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberfault"
