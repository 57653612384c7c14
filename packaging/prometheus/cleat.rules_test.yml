# SPDX-License-Identifier: Apache-2.0
rule_files: [cleat.rules.yml]
evaluation_interval: 1m
tests:
  - name: three healthy members
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'up{job="cleat", instance="b"}', values: '1x60'}
      - {series: 'up{job="cleat", instance="c"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'etcd_server_leader_changes_seen_total{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="disk-low", severity="warning"}', values: '0x60'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="quota-low", severity="warning"}', values: '0x60'}
      - {series: 'cleat_raft_log_hung_total{job="cleat", instance="a"}', values: '3x60'}
      - {series: 'grpc_server_handled_total{job="cleat", instance="a", grpc_method="Put", grpc_code="OK"}', values: '0+100x60'}
      - {series: 'grpc_server_handled_total{job="cleat", instance="a", grpc_method="Put", grpc_code="Unavailable"}', values: '0+1x60'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="a"}', values: '2592000x60'}
      - {series: 'os_fd_used{job="cleat", instance="a"}', values: '10x60'}
      - {series: 'cleat_backup_failing{job="cleat", instance="a"}', values: '0x60'}
      - {series: 'os_fd_limit{job="cleat", instance="a"}', values: '1024x60'}
    alert_rule_test:
      - {eval_time: 50m, alertname: CleatMemberDown, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatQuorumAtRisk, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatNoLeader, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatLeaderChanges, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatDiskLow, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatQuotaLow, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatLogHung, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatFailedRequests, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatCertificateExpires, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatFilesShort, exp_alerts: []}
      - {eval_time: 50m, alertname: CleatBackupFailing, exp_alerts: []}
  - name: the CA's expiry is announced earlier than a member's
    interval: 1m
    input_series:
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="a", kind="member"}', values: '864000x100'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="a", kind="intermediate"}', values: '5103000x100'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="a", kind="root"}', values: '5270400x100'}
    alert_rule_test:
      - eval_time: 90m
        alertname: CleatCertificateExpires
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, kind: intermediate, severity: critical}
            exp_annotations: {summary: "The intermediate certificate of cleat member a expires in 59d 0h 0m 0s and was not renewed.", description: "A member renews its own certificate, which needs a quorum; its log has the reason. An administrator must replace the CA; cleatctl status says how.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcertificateexpires"}
  - name: a due client at two members, and later more clients than the metric names
    interval: 1m
    input_series:
      - {series: 'cleat_client_certificate_expiry_timestamp_seconds{job="cleat", instance="a", client="billing"}', values: '864000x40'}
      - {series: 'cleat_client_certificate_expiry_timestamp_seconds{job="cleat", instance="b", client="billing"}', values: '950400x40'}
      - {series: 'cleat_client_certificate_expiry_timestamp_seconds{job="cleat", instance="a"}', values: 'Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf 950400x19'}
    alert_rule_test:
      - eval_time: 20m
        alertname: CleatClientCertificateExpires
        exp_alerts:
          - &billing
            exp_labels: {job: cleat, client: billing, severity: warning}
            exp_annotations: {summary: "The certificate of cleat client billing is valid only until 1970-01-11 00:00:00 +0000 UTC.", description: "The client cannot reconnect after that. cleatctl status on a member shows its address, and whether it needs a new certificate or only a restart.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatclientcertificateexpires"}
      - eval_time: 40m
        alertname: CleatClientCertificateExpires
        exp_alerts:
          - *billing
          - exp_labels: {job: cleat, severity: warning}
            exp_annotations: {summary: "The certificate of further cleat clients is valid only until 1970-01-12 00:00:00 +0000 UTC.", description: "The client cannot reconnect after that. cleatctl status on a member shows its address, and whether it needs a new certificate or only a restart.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatclientcertificateexpires"}
  - name: handshakes that fail for a while, and for good
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="brief", code="handshakes-failing", severity="warning"}', values: '0x10 1x9'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="handshakes-failing", severity="warning"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: CleatHandshakesFail
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "TLS handshakes of clients keep failing at cleat member a.", description: "cleatctl status on that member names the hosts, the cause and the next step.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleathandshakesfail"}
  - name: an outside certificate that is replaced at once, and one that is not
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="replaced", code="outside-certificate-expires", severity="warning"}', values: '0x8 1 1'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="outside-certificate-expires", severity="warning"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatOutsideCertificates
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "An outside CA, server certificate or revocation list of cleat member a expires soon, or cannot be loaded.", description: "cleatctl status on that member names the file.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatoutsidecertificates"}
  - name: a continuous backup that one member loses at once and the other after 20 minutes, and a member that is cut off
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="a", code="backup-failing-and-behind", severity="warning"}', values: '0x19 1x10'}
      - {series: 'cleat_findings{job="cleat", instance="b", code="backup-failing", severity="warning"}', values: '1x19 0x10'}
      - {series: 'cleat_findings{job="cleat", instance="b", code="backup-failing-and-behind", severity="warning"}', values: '0x19 1x10'}
      - {series: 'cleat_findings{job="cleat", instance="cut-off", code="backup-behind", severity="warning"}', values: '0x30'}
      - {series: 'cleat_backup_continuous_failing{job="cleat", instance="b"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 19m, alertname: CleatBackupExposure, exp_alerts: []}
      - eval_time: 19m
        alertname: CleatBackupFailing
        exp_alerts:
          - exp_labels: {job: cleat, instance: b, severity: warning}
            exp_annotations: {summary: "cleat member b cannot make its backups.", description: "The log of the member has the reason: journalctl -u cleatd.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupfailing"}
      - eval_time: 30m
        alertname: CleatBackupExposure
        exp_alerts:
          - exp_labels: {job: cleat, severity: warning}
            exp_annotations: {summary: "The continuous backup of the cleat cluster lacks recent writes.", description: "They would be lost with the members. cleatctl status shows the cause.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupexposure"}
  - name: gaps that members find while they run, before their first scrape, and again after a restart
    interval: 1m
    input_series:
      - {series: 'cleat_backup_gaps_total{job="cleat", instance="runs"}', values: '0x99 1x80'}
      - {series: 'process_start_time_seconds{job="cleat", instance="runs"}', values: '0x180'}
      - {series: 'cleat_backup_gaps_total{job="cleat", instance="starts"}', values: '_x100 1x80'}
      - {series: 'process_start_time_seconds{job="cleat", instance="starts"}', values: '_x100 6000x80'}
      - {series: 'cleat_backup_gaps_total{job="cleat", instance="restarts"}', values: '1x180'}
      - {series: 'process_start_time_seconds{job="cleat", instance="restarts"}', values: '0x99 6000x80'}
      - {series: 'cleat_backup_gaps_total{job="cleat", instance="no-gap"}', values: '0x180'}
      - {series: 'process_start_time_seconds{job="cleat", instance="no-gap"}', values: '0x99 6000x80'}
    alert_rule_test:
      - {eval_time: 90m, alertname: CleatBackupGap, exp_alerts: []}
      - eval_time: 105m
        alertname: CleatBackupGap
        exp_alerts:
          - exp_labels: {job: cleat, instance: runs, severity: warning}
            exp_annotations: {summary: "cleat member runs could not continue the continuous backup, and has begun again with a base.", description: "The chain has a gap, was lost, or has changes that the cluster lacks. cleatctl status says which.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupgap"}
          - exp_labels: {job: cleat, instance: starts, severity: warning}
            exp_annotations: {summary: "cleat member starts could not continue the continuous backup, and has begun again with a base.", description: "The chain has a gap, was lost, or has changes that the cluster lacks. cleatctl status says which.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupgap"}
          - exp_labels: {job: cleat, instance: restarts, severity: warning}
            exp_annotations: {summary: "cleat member restarts could not continue the continuous backup, and has begun again with a base.", description: "The chain has a gap, was lost, or has changes that the cluster lacks. cleatctl status says which.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupgap"}
      - {eval_time: 170m, alertname: CleatBackupGap, exp_alerts: []}
  - name: second sites whose follower runs, restarts, has stopped or has never reported, and one that takes over
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="runs", code="follow-lag", severity="fault"}', values: '0x20'}
      - {series: 'cleat_findings{job="cleat", instance="restarts", code="follow-lag", severity="fault"}', values: '0x17 1 1 1'}
      - {series: 'cleat_findings{job="cleat", instance="stopped", code="follow-lag", severity="fault"}', values: '0 1x19'}
      - {series: 'cleat_findings{job="cleat", instance="unknown", code="follow-lag-unknown", severity="warning"}', values: '_x13 1x7'}
      - {series: 'cleat_findings{job="cleat", instance="took-over", code="follow-lag", severity="fault"}', values: '1x19 0'}
    alert_rule_test:
      - eval_time: 20m
        alertname: CleatFollowLag
        exp_alerts:
          - exp_labels: {job: cleat, instance: stopped, severity: warning}
            exp_annotations: {summary: "cleat member stopped lags behind the cluster that it follows.", description: "cleatctl follow has stopped, cannot reach its source, or is too slow: systemctl status cleatctl-follow.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfollowlag"}
          - exp_labels: {job: cleat, instance: unknown, severity: warning}
            exp_annotations: {summary: "cleat member unknown lags behind the cluster that it follows.", description: "cleatctl follow has stopped, cannot reach its source, or is too slow: systemctl status cleatctl-follow.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfollowlag"}
  - name: a fence that stays fires once for the cluster
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="a", code="fenced", severity="fault"}', values: '0 1x10'}
      - {series: 'cleat_findings{job="cleat", instance="b", code="fenced", severity="fault"}', values: '0 1x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: CleatFenced}
      - eval_time: 10m
        alertname: CleatFenced
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations: {summary: "The cleat cluster refuses writes, because a take-over has fenced it.", description: "Use the cluster that has taken over; cleatctl status names it. If that still follows this one, run cleatctl follow --take-over there again, or cleatctl unfence here.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfenced"}
  - name: a low limit refuses connections before 80% of the file descriptors are used
    interval: 1m
    input_series:
      - {series: 'os_fd_used{job="cleat", instance="a"}', values: '560x60'}
      - {series: 'os_fd_limit{job="cleat", instance="a"}', values: '1024x60'}
      - {series: 'cleat_fd_refused_total{job="cleat", instance="a"}', values: '0x40 3x19'}
    alert_rule_test:
      - eval_time: 50m
        alertname: CleatFilesShort
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "cleat member a is short of file descriptors.", description: "Raise LimitNOFILE, or find the client that leaves connections open.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfilesshort"}
  - name: the corruption check has stopped, and the leader changes
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="cleat", instance="a"}', values: '1x20 0x40'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="b"}', values: '0x20 1x40'}
      - {series: 'cleat_hash_comparison_age_seconds{job="cleat", instance="a"}', values: '43200+60x50 0+60x9'}
      - {series: 'cleat_hash_comparison_age_seconds{job="cleat", instance="b"}', values: '43200+60x50 0+60x9'}
      - {series: 'cleat_hash_interval_seconds{job="cleat", instance="a"}', values: '60x60'}
      - {series: 'cleat_hash_interval_seconds{job="cleat", instance="b"}', values: '60x60'}
    alert_rule_test:
      - {eval_time: 20m, alertname: CleatCorruptionCheckStale, exp_alerts: []}
      - eval_time: 40m
        alertname: CleatCorruptionCheckStale
        exp_alerts:
          - exp_labels: {job: cleat, severity: warning}
            exp_annotations:
              summary: "The data of the cleat members has not been compared for 12h 40m 0s: corruption would go unnoticed."
              description: "A comparison needs all members and one leader from start to end. See cleatctl status and the log of the leader."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcorruptioncheckstale"
      - {eval_time: 55m, alertname: CleatCorruptionCheckStale, exp_alerts: []}
  - name: a leader commits after a moment, another after ten minutes
    interval: 1m
    input_series:
      - {series: 'cleat_raft_leader_uncommitted_seconds{job="cleat", instance="a"}', values: '0 5 0x20'}
      - {series: 'cleat_raft_leader_uncommitted_seconds{job="cleat", instance="b"}', values: '0x4 30+60x9 0x5'}
    alert_rule_test:
      - {eval_time: 1m, alertname: CleatLeaderNotCommitting, exp_alerts: []}
      - {eval_time: 5m, alertname: CleatLeaderNotCommitting, exp_alerts: []}
      - eval_time: 6m
        alertname: CleatLeaderNotCommitting
        exp_alerts:
          - exp_labels: {job: cleat, instance: b, severity: critical}
            exp_annotations:
              summary: "cleat member b has led for 1m 30s without committing an entry: writes and linearizable reads fail."
              description: "No majority stores its log. Start the members that are down; cleatctl status shows which ones are behind."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatleadernotcommitting"
      - {eval_time: 16m, alertname: CleatLeaderNotCommitting, exp_alerts: []}
  - name: no comparison is due
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="cleat", instance="sole"}', values: '1x60'}
      - {series: 'cleat_hash_comparison_age_seconds{job="cleat", instance="sole"}', values: '0x60'}
      - {series: 'cleat_hash_interval_seconds{job="cleat", instance="sole"}', values: '60x60'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="disabled"}', values: '1x60'}
      - {series: 'cleat_hash_comparison_age_seconds{job="cleat", instance="disabled"}', values: '0x60'}
      - {series: 'cleat_hash_interval_seconds{job="cleat", instance="disabled"}', values: '0x60'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="daily"}', values: '1x60'}
      - {series: 'cleat_hash_comparison_age_seconds{job="cleat", instance="daily"}', values: '86400+60x60'}
      - {series: 'cleat_hash_interval_seconds{job="cleat", instance="daily"}', values: '86400x60'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="follower of an older version"}', values: '0x60'}
      - {series: 'cleat_hash_comparison_age_seconds{job="cleat", instance="follower of an older version"}', values: '86400+60x60'}
      - {series: 'cleat_hash_interval_seconds{job="cleat", instance="follower of an older version"}', values: '60x60'}
    alert_rule_test:
      - {eval_time: 50m, alertname: CleatCorruptionCheckStale, exp_alerts: []}
  - name: one repair does not finish, and another does not begin
    interval: 1m
    input_series:
      - {series: 'cleat_member_corrupt{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'cleat_member_corrupt{job="cleat", instance="b"}', values: '0x60'}
      - {series: 'cleat_repairs_recent{job="cleat", instance="b"}', values: '0x2 1x57'}
      - {series: 'cleat_repairs_unfinished{job="cleat", instance="b"}', values: '0x2 1x57'}
    alert_rule_test:
      - {eval_time: 1m, alertname: CleatMemberRepaired, exp_alerts: []}
      - eval_time: 40m
        alertname: CleatMemberRepaired
        exp_alerts:
          - exp_labels: {job: cleat, severity: warning}
            exp_annotations:
              summary: "A corrupt cleat member was replaced in the last 24 hours."
              description: "The repair needs no help. cleatctl status names the member and the cause; check its disk."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberrepaired"
      - {eval_time: 9m, alertname: CleatMemberCorrupt, exp_alerts: []}
      - eval_time: 40m
        alertname: CleatMemberCorrupt
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: critical}
            exp_annotations:
              summary: "cleat on a has a corrupt file, and is not being repaired."
              description: "cleatctl status on that machine says what the repair waits for, and what to do."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmembercorrupt"
      - {eval_time: 9m, alertname: CleatRepairUnfinished, exp_alerts: []}
      - eval_time: 40m
        alertname: CleatRepairUnfinished
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "A cleat member was removed for its repair, and is not back: the cluster tolerates fewer failures."
              description: "cleatctl status names the member and says what to do."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatrepairunfinished"
  - name: a turn lasts for 40 minutes
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="a", code="maintenance-too-long", severity="warning"}', values: '0x29 1x10 0x19'}
      - {series: 'cleat_findings{job="cleat", instance="b", code="maintenance-too-long", severity="warning"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 29m, alertname: CleatMaintenanceTurnTooLong, exp_alerts: []}
      - eval_time: 31m
        alertname: CleatMaintenanceTurnTooLong
        exp_alerts:
          - exp_labels: {job: cleat, severity: warning}
            exp_annotations:
              summary: "A cleat member has had the turn for maintenance for more than 30 minutes: the others cannot reboot."
              description: "cleatctl status names the member and says why its turn has not ended."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmaintenanceturntoolong"
      - {eval_time: 45m, alertname: CleatMaintenanceTurnTooLong, exp_alerts: []}
  - name: five members, one down, then two
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'up{job="cleat", instance="b"}', values: '1x60'}
      - {series: 'up{job="cleat", instance="c"}', values: '1x60'}
      - {series: 'up{job="cleat", instance="d"}', values: '1x20 0x40'}
      - {series: 'up{job="cleat", instance="e"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatMemberDown
        exp_alerts:
          - exp_labels: {job: cleat, instance: e, severity: warning}
            exp_annotations:
              summary: "cleat member e is down."
              description: "The cluster works as long as a majority of its members is up. See the log of the member: journalctl -u cleatd."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberdown"
      - {eval_time: 10m, alertname: CleatQuorumAtRisk, exp_alerts: []}
      - eval_time: 30m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: three members, all down
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '0x60'}
      - {series: 'up{job="cleat", instance="b"}', values: '0x60'}
      - {series: 'up{job="cleat", instance="c"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: a healthy single member
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: CleatQuorumAtRisk, exp_alerts: []}
  - name: one member with every fault
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="cleat", instance="a"}', values: '0x60'}
      - {series: 'etcd_server_leader_changes_seen_total{job="cleat", instance="a"}', values: '0+1x60'}
      - {series: 'etcd_debugging_server_alarms{job="cleat", instance="a", server_id="7", alarm_type="NOSPACE"}', values: '1x60'}
      - {series: 'etcd_debugging_server_alarms{job="cleat", instance="b", server_id="7", alarm_type="NOSPACE"}', values: '1x60'}
      - {series: 'etcd_debugging_server_alarms{job="cleat", instance="a", server_id="8", alarm_type="CORRUPT"}', values: '1x60'}
      - {series: 'cleat_refused_starts{job="cleat", instance="a", server_id="7", reason="duplicate"}', values: '1x60'}
      - {series: 'cleat_refused_starts{job="cleat", instance="b", server_id="7", reason="duplicate"}', values: '1x60'}
      - {series: 'cleat_other_clusters{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'cleat_other_clusters{job="cleat", instance="b"}', values: '0x60'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="disk-low", severity="warning"}', values: '1x60'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="quota-low", severity="warning"}', values: '1x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="cleat", instance="a", le="0.5"}', values: '0+1x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="cleat", instance="a", le="1"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="cleat", instance="a", le="+Inf"}', values: '0+100x60'}
      - {series: 'cleat_raft_log_hung_total{job="cleat", instance="a"}', values: '0x40 1x20'}
      - {series: 'grpc_server_handled_total{job="cleat", instance="a", grpc_method="Put", grpc_code="OK"}', values: '0+9x60'}
      - {series: 'grpc_server_handled_total{job="cleat", instance="a", grpc_method="Put", grpc_code="Unavailable"}', values: '0+1x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="cleat", instance="a", type="Put", success="true", le="1.024"}', values: '0+1x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="cleat", instance="a", type="Put", success="true", le="2.048"}', values: '0+100x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="cleat", instance="a", type="Put", success="true", le="+Inf"}', values: '0+100x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="cleat", instance="a", type="Lock", success="true", le="2.048"}', values: '0+1x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="cleat", instance="a", type="Lock", success="true", le="+Inf"}', values: '0+100x60'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="a", kind="member"}', values: '86400x100'}
      - {series: 'cleat_pki_certificate_start_timestamp_seconds{job="cleat", instance="a", kind="member"}', values: '-2505600x100'}
      - {series: 'os_fd_used{job="cleat", instance="a"}', values: '900x60'}
      - {series: 'cleat_backup_failing{job="cleat", instance="a"}', values: '1x60'}
      - {series: 'os_fd_limit{job="cleat", instance="a"}', values: '1024x60'}
    alert_rule_test:
      - eval_time: 50m
        alertname: CleatNoLeader
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: critical}
            exp_annotations: {summary: "cleat member a has no leader: it refuses writes and linearizable reads.", description: "The member is cut off from the others, or the cluster has no quorum.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatnoleader"}
      - eval_time: 50m
        alertname: CleatLeaderChanges
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "cleat member a saw 15 leader changes in 15 minutes.", description: "The usual cause is a slow disk or network: see cleat_raft_log_slow_total and cleat_raft_log_hung_total.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatleaderchanges"}
      - eval_time: 50m
        alertname: CleatCorrupt
        exp_alerts:
          - exp_labels: {job: cleat, server_id: "8", severity: critical}
            exp_annotations: {summary: "The CORRUPT alarm is raised for cleat member 8: writes are refused.", description: "If cleatctl alarm list names member 0, remove no member: it is unknown whose data is intact, or a take-over with cleat 0.1.0 has fenced the cluster. Otherwise replace the named member and keep its data directory; run cleatctl alarm disarm only after the next comparison has passed.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcorrupt"}
      - eval_time: 50m
        alertname: CleatRefusedStart
        exp_alerts:
          - exp_labels: {job: cleat, server_id: "7", reason: duplicate, severity: warning}
            exp_annotations: {summary: "cleat member 7 was started on a copied or restored disk (duplicate).", description: "That process has exited. cleatctl status says where it ran and what to do.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatrefusedstart"}
      - eval_time: 50m
        alertname: CleatSecondCluster
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: critical}
            exp_annotations: {summary: "cleat on a has found a second cluster where it expects its own: clients may write to either.", description: "cleatctl status names it and says what to do.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatsecondcluster"}
      - eval_time: 50m
        alertname: CleatNoSpace
        exp_alerts:
          - exp_labels: {job: cleat, server_id: "7", severity: critical}
            exp_annotations: {summary: "cleat member 7 is out of space: puts are refused.", description: "cleatctl status says whether to remove files outside its data directory, or to delete keys and compact. The alarm then clears by itself.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatnospace"}
      - eval_time: 50m
        alertname: CleatDiskLow
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "Free disk space of cleat member a is low.", description: "Writes are refused when it falls below the reserve (reserve-bytes).", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatdisklow"}
      - eval_time: 50m
        alertname: CleatQuotaLow
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "cleat member a has used more than 90% of its storage quota.", description: "Delete keys and compact, or raise quota-backend-bytes.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquotalow"}
      - eval_time: 50m
        alertname: CleatSlowLog
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "Raft log writes of cleat member a are slow: p99 is 994.9ms.", description: "Slow log writes can delay every write of the cluster. Give the member a faster disk of its own.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatslowlog"}
      - eval_time: 45m
        alertname: CleatLogHung
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "A raft log write of cleat member a hung.", description: "The member stopped talking to the others so that one of them could lead. Check its disk.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatloghung"}
      - eval_time: 50m
        alertname: CleatFailedRequests
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, grpc_method: Put, severity: warning}
            exp_annotations: {summary: "More than 5% of Put requests to cleat member a fail.", description: "Unless CleatTeamAtLimit fires too, the log of the member has the reason: journalctl -u cleatd.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfailedrequests"}
      - eval_time: 50m
        alertname: CleatSlowRequests
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, type: Put, severity: warning}
            exp_annotations: {summary: "Put requests to cleat member a are slow: p99 is 2.038s.", description: "Compare with the raft log writes (CleatSlowLog) and the CPU load of the member.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatslowrequests"}
      - eval_time: 50m
        alertname: CleatBackupFailing
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "cleat member a cannot make its backups.", description: "The log of the member has the reason: journalctl -u cleatd.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatbackupfailing"}
      - eval_time: 50m
        alertname: CleatFilesShort
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations: {summary: "cleat member a is short of file descriptors.", description: "Raise LimitNOFILE, or find the client that leaves connections open.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfilesshort"}
      - eval_time: 90m
        alertname: CleatCertificateExpires
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, kind: member, severity: critical}
            exp_annotations: {summary: "The member certificate of cleat member a expires in 22h 30m 0s and was not renewed.", description: "A member renews its own certificate, which needs a quorum; its log has the reason. An administrator must replace the CA; cleatctl status says how.", runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcertificateexpires"}
  - name: a member loses its target, and an agent does not make up for it
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="b"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="c"}', values: '1x9 stale'}
      - {series: 'up{job="cleat", instance="agent"}', values: '1x40'}
      - {series: 'cleat_agent_refused_total{job="cleat", instance="agent"}', values: '0x40'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'etcd_network_known_peers{job="cleat", instance="a", Remote="b"}', values: '1x40'}
      - {series: 'etcd_network_known_peers{job="cleat", instance="a", Remote="c"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: CleatMemberNotScraped, exp_alerts: []}
      - {eval_time: 20m, alertname: CleatNotScraped, exp_alerts: []}
      - eval_time: 30m
        alertname: CleatMemberNotScraped
        exp_alerts:
          - exp_labels: {job: cleat, severity: warning}
            exp_annotations:
              summary: "Prometheus has no target for 1 of the cleat members."
              description: "cleatctl status lists the members. Start those that are down, and add the others to the job."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmembernotscraped"
  - name: a member without a leader lists one that was removed
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="b"}', values: '1x40'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="b"}', values: '0x40'}
      - {series: 'etcd_network_known_peers{job="cleat", instance="a", Remote="b"}', values: '1x40'}
      - {series: 'etcd_network_known_peers{job="cleat", instance="b", Remote="a"}', values: '1x40'}
      - {series: 'etcd_network_known_peers{job="cleat", instance="b", Remote="c"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 30m, alertname: CleatMemberNotScraped, exp_alerts: []}
  - name: one member exports findings, and another does not
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="b"}', values: '1x40'}
      - {series: 'cleat_findings{job="cleat", instance="a", code="disk-low", severity="warning"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 29m, alertname: CleatFindingsMissing, exp_alerts: []}
      - eval_time: 31m
        alertname: CleatFindingsMissing
        exp_alerts:
          - exp_labels: {job: cleat, instance: b, severity: warning}
            exp_annotations:
              summary: "cleat member b exports no findings: the alerts that use them cannot fire for it."
              description: "Upgrade the member to the version of these rules, or stop dropping the metric cleat_findings."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatfindingsmissing"
  - name: all targets vanish
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 12m, alertname: CleatNotScraped, exp_alerts: []}
      - eval_time: 20m
        alertname: CleatNotScraped
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "Prometheus has no target for any cleat member: the cluster may be down, and no other alert can fire."
              description: "Check that the members run, and that the name of their job is the one in these rules."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatnotscraped"
  - name: a learner is down, and then a voter; only one member exports what it reaches
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="b"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="c"}', values: '1x19 0x20'}
      - {series: 'up{job="cleat", instance="d"}', values: '0x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="b", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="c", role="voter"}', values: '1x19 0x20'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="d", role="learner"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CleatQuorumAtRisk, exp_alerts: []}
      - eval_time: 30m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: the target of a removed member remains
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="b"}', values: '1x40'}
      - {series: 'up{job="cleat", instance="c"}', values: '0x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="b", role="voter"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 30m, alertname: CleatQuorumAtRisk, exp_alerts: []}
  - name: a voter is down, and a new machine has not joined yet
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="b", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="c", role="voter"}', values: '0x40'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="new"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="new", server_id="new", role="voter"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: all members are down, and a new machine has not joined yet
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '0x40'}
      - {series: 'up{job="cleat", instance="b"}', values: '0x40'}
      - {series: 'up{job="cleat", instance="new"}', values: '1x40'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="new"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="new", server_id="new", role="voter"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: the leader cannot reach a voter that the other follower reaches
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="b", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="c", role="voter"}', values: '0x40'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="b"}', values: '0x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="b", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="b", server_id="b", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="b", server_id="c", role="voter"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: all members are down, and their agents run
    interval: 1m
    input_series:
      - {series: 'up{job="cleat", instance="a"}', values: '0x40'}
      - {series: 'up{job="cleat", instance="x"}', values: '1x40'}
      - {series: 'cleat_agent_refused_total{job="cleat", instance="x"}', values: '0x40'}
      - {series: 'up{job="cleat", instance="y"}', values: '1x40'}
      - {series: 'cleat_agent_refused_total{job="cleat", instance="y"}', values: '0x40'}
      - {series: 'up{job="cleat", instance="z"}', values: '1x40'}
      - {series: 'cleat_agent_refused_total{job="cleat", instance="z"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: cleat, severity: critical}
            exp_annotations:
              summary: "The cleat cluster has lost its quorum, or loses it when one more member fails."
              description: "Start the members that are down, or replace them: cleatctl member remove, then cleatctl invite."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatquorumatrisk"
  - name: two followers cannot reach each other, until one of them loses the leader too
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="b"}', values: '1x40'}
      - {series: 'etcd_server_has_leader{job="cleat", instance="c"}', values: '1x19 0x20'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="a"}', values: '1x40'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="b"}', values: '0x40'}
      - {series: 'etcd_server_is_leader{job="cleat", instance="c"}', values: '0x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="b", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="a", server_id="c", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="b", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="b", server_id="b", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="b", server_id="c", role="voter"}', values: '0x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="c", server_id="a", role="voter"}', values: '1x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="c", server_id="b", role="voter"}', values: '0x40'}
      - {series: 'cleat_member_reachable{job="cleat", instance="c", server_id="c", role="voter"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatMemberUnreachable
        exp_alerts:
          - exp_labels: {job: cleat, server_id: b, severity: warning}
            exp_annotations:
              summary: "cleat member b is unreachable from 1 of the other members."
              description: "The next election may fail. cleatctl status on those members shows the error."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberunreachable"
          - exp_labels: {job: cleat, server_id: c, severity: warning}
            exp_annotations:
              summary: "cleat member c is unreachable from 1 of the other members."
              description: "The next election may fail. cleatctl status on those members shows the error."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberunreachable"
      - {eval_time: 10m, alertname: CleatQuorumAtRisk, exp_alerts: []}
      - {eval_time: 30m, alertname: CleatMemberUnreachable, exp_alerts: []}
  - name: certificates of two days that are new and overdue; one of a year that expires with the CA
    interval: 1m
    input_series:
      - {series: 'cleat_pki_certificate_start_timestamp_seconds{job="cleat", instance="new", kind="member"}', values: '0x40'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="new", kind="member"}', values: '172800x40'}
      - {series: 'cleat_pki_certificate_start_timestamp_seconds{job="cleat", instance="overdue", kind="member"}', values: '-151200x40'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="overdue", kind="member"}', values: '22200x40'}
      - {series: 'cleat_pki_certificate_start_timestamp_seconds{job="cleat", instance="capped", kind="member"}', values: '-25488000x40'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="capped", kind="member"}', values: '6048000x40'}
      - {series: 'cleat_pki_certificate_expiry_timestamp_seconds{job="cleat", instance="capped", kind="intermediate"}', values: '6048000x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatCertificateExpires
        exp_alerts:
          - exp_labels: {job: cleat, instance: overdue, kind: member, severity: critical}
            exp_annotations:
              summary: "The member certificate of cleat member overdue expires in 6h 0m 0s and was not renewed."
              description: "A member renews its own certificate, which needs a quorum; its log has the reason. An administrator must replace the CA; cleatctl status says how."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcertificateexpires"
      - {eval_time: 10m, alertname: CleatCertificateNotYetValid, exp_alerts: []}
  - name: a member's clock is a day ahead
    interval: 1m
    input_series:
      - {series: 'cleat_pki_certificate_start_timestamp_seconds{job="cleat", instance="a", kind="member"}', values: '87000x40'}
      - {series: 'cleat_pki_certificate_start_timestamp_seconds{job="cleat", instance="a", kind="root"}', values: '-1000x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatCertificateNotYetValid
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: critical}
            exp_annotations:
              summary: "A certificate of cleat member a is valid only in 1d 0h 0m 0s: TLS connections fail."
              description: "The clock of that machine is or was ahead, or that of Prometheus is behind. cleatctl status names the certificate."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatcertificatenotyetvalid"
  - name: one scrub recovers, and another does not
    interval: 1m
    input_series:
      - {series: 'cleat_findings{job="cleat", instance="a", code="scrub-failing", severity="warning"}', values: '1x40'}
      - {series: 'cleat_findings{job="cleat", instance="b", code="scrub-failing", severity="warning"}', values: '1x19 0x20'}
    alert_rule_test:
      - eval_time: 35m
        alertname: CleatScrubFailing
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, severity: warning}
            exp_annotations:
              summary: "cleat member a cannot verify all its files: corruption would go unnoticed."
              description: "Its scrub fails or does not finish. cleatctl status has the cause."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatscrubfailing"
  - name: an agent in another job has a fault, and one reconnects
    interval: 1m
    input_series:
      - {series: 'cleat_agent_faults{job="agents", instance="a"}', values: '1x40'}
      - {series: 'cleat_agent_faults{job="agents", instance="b"}', values: '0x8 1x2'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CleatAgentFault
        exp_alerts:
          - exp_labels: {job: agents, instance: a, severity: critical}
            exp_annotations:
              summary: "The cleat agent on a cannot forward the requests of its applications."
              description: "It is logged out, its certificate is refused, it reaches no member with a quorum, or its cluster has handed over. cleatctl status on that machine says which."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatagentfault"
  - name: a fault raises the general alert only while no other one reports it
    interval: 1m
    input_series:
      - {series: 'cleat_faults{job="cleat", instance="a", check="lag"}', values: '1x40'}
      - {series: 'cleat_faults{job="cleat", instance="a", check="disk"}', values: '0x40'}
      - {series: 'cleat_faults{job="cleat", instance="b", check="repair"}', values: '1x40'}
      - {series: 'cleat_member_corrupt{job="cleat", instance="b"}', values: '1x19 0x20'}
    alert_rule_test:
      - eval_time: 8m
        alertname: CleatMemberFault
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, check: lag, severity: critical}
            exp_annotations:
              summary: "cleat member a reports a fault in the check lag."
              description: "cleatctl status on that member describes the fault and the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberfault"
      - eval_time: 30m
        alertname: CleatMemberFault
        exp_alerts:
          - exp_labels: {job: cleat, instance: a, check: lag, severity: critical}
            exp_annotations:
              summary: "cleat member a reports a fault in the check lag."
              description: "cleatctl status on that member describes the fault and the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberfault"
          - exp_labels: {job: cleat, instance: b, check: repair, severity: critical}
            exp_annotations:
              summary: "cleat member b reports a fault in the check repair."
              description: "cleatctl status on that member describes the fault and the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatmemberfault"
  - name: a quota fills at two members, and a rate keeps being crossed at one
    interval: 1m
    input_series:
      - {series: 'cleat_limit_findings{job="cleat", instance="a", kind="quota", subject="/shop/", code="limit-quota-near"}', values: '1x19 stale'}
      - {series: 'cleat_limit_findings{job="cleat", instance="a", kind="quota", subject="/shop/", code="limit-quota-reached"}', values: '_x20 1x20'}
      - {series: 'cleat_limit_findings{job="cleat", instance="b", kind="quota", subject="/shop/", code="limit-quota-near"}', values: '1x19 stale'}
      - {series: 'cleat_limit_findings{job="cleat", instance="b", kind="quota", subject="/shop/", code="limit-quota-reached"}', values: '_x20 1x20'}
      - {series: 'cleat_limit_findings{job="cleat", instance="b", kind="write_rate", subject="batch", code="limit-rate-near"}', values: '1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale'}
      - {series: 'cleat_limit_findings{job="cleat", instance="b", kind="write_rate", subject="batch", code="limit-rate-reached"}', values: 'stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1'}
    alert_rule_test:
      - {eval_time: 10m, alertname: CleatTeamNearLimit, exp_alerts: []}
      - {eval_time: 18m, alertname: CleatTeamAtLimit, exp_alerts: []}
      - eval_time: 18m
        alertname: CleatTeamNearLimit
        exp_alerts:
          - exp_labels: {job: cleat, kind: quota, subject: /shop/, severity: warning}
            exp_annotations:
              summary: "/shop/ is near its limit in cleat (quota)."
              description: "At the limit, its requests are refused or delayed. cleatctl status has the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatteamnearlimit"
          - exp_labels: {job: cleat, kind: write_rate, subject: batch, severity: warning}
            exp_annotations:
              summary: "batch is near its limit in cleat (write_rate)."
              description: "At the limit, its requests are refused or delayed. cleatctl status has the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatteamnearlimit"
      - eval_time: 30m
        alertname: CleatTeamAtLimit
        exp_alerts:
          - exp_labels: {job: cleat, kind: quota, subject: /shop/, severity: warning}
            exp_annotations:
              summary: "/shop/ has reached its limit in cleat (quota): its requests are refused or delayed."
              description: "Other teams are not affected. cleatctl status has the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatteamatlimit"
      - eval_time: 30m
        alertname: CleatTeamNearLimit
        exp_alerts:
          - exp_labels: {job: cleat, kind: write_rate, subject: batch, severity: warning}
            exp_annotations:
              summary: "batch is near its limit in cleat (write_rate)."
              description: "At the limit, its requests are refused or delayed. cleatctl status has the next step."
              runbook_url: "https://github.com/cleatd/cleat/blob/main/docs/operate/alerts.md#cleatteamnearlimit"

  - name: two failures among few requests
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="cleat", instance="a", grpc_method="Put", grpc_code="OK"}', values: '0+1x30'}
      - {series: 'grpc_server_handled_total{job="cleat", instance="a", grpc_method="Put", grpc_code="Unavailable"}', values: '0x9 1x2 2x17'}
    alert_rule_test:
      - {eval_time: 16m, alertname: CleatFailedRequests, exp_alerts: []}
