# Prometheus rules for Rhumb. The objectives: 99.99 % of requests are served, and 99 % of first tokens come in time.
# Windows and burn rates are those of Google's SRE workbook. Each burn alert also needs more than ten bad requests,
# because in a quiet hour a single one burns the budget a hundredfold.
groups:
  - name: rhumb-objectives
    rules:
      - record: rhumb:failed:ratio_rate5m
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[5m])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[5m])) > 0)
      - record: rhumb:slow:ratio_rate5m
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[5m])) / (sum(rate(rhumb_edge_first_tokens_total[5m])) > 0)
      - record: rhumb:failed:ratio_rate30m
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[30m])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[30m])) > 0)
      - record: rhumb:slow:ratio_rate30m
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[30m])) / (sum(rate(rhumb_edge_first_tokens_total[30m])) > 0)
      - record: rhumb:failed:ratio_rate1h
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[1h])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[1h])) > 0)
      - record: rhumb:slow:ratio_rate1h
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[1h])) / (sum(rate(rhumb_edge_first_tokens_total[1h])) > 0)
      - record: rhumb:failed:ratio_rate2h
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[2h])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[2h])) > 0)
      - record: rhumb:slow:ratio_rate2h
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[2h])) / (sum(rate(rhumb_edge_first_tokens_total[2h])) > 0)
      - record: rhumb:failed:ratio_rate6h
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[6h])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[6h])) > 0)
      - record: rhumb:slow:ratio_rate6h
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[6h])) / (sum(rate(rhumb_edge_first_tokens_total[6h])) > 0)
      - record: rhumb:failed:ratio_rate1d
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[1d])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[1d])) > 0)
      - record: rhumb:slow:ratio_rate1d
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[1d])) / (sum(rate(rhumb_edge_first_tokens_total[1d])) > 0)
      - record: rhumb:failed:ratio_rate3d
        expr: sum(rate(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[3d])) / (sum(rate(rhumb_edge_model_requests_total{fault!~"client|limit"}[3d])) > 0)
      - record: rhumb:slow:ratio_rate3d
        expr: sum(rate(rhumb_edge_first_tokens_total{objective="missed"}[3d])) / (sum(rate(rhumb_edge_first_tokens_total[3d])) > 0)
      - alert: RhumbRequestsFail
        expr: |
          rhumb:failed:ratio_rate1h > 14.4 * 0.0001 and rhumb:failed:ratio_rate5m > 14.4 * 0.0001
            and sum(increase(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[1h])) > 10
          or
          rhumb:failed:ratio_rate6h > 6 * 0.0001 and rhumb:failed:ratio_rate30m > 6 * 0.0001
            and sum(increase(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[6h])) > 10
        labels: {severity: page}
        annotations:
          summary: "Requests fail by the fault of capacity, engines or edges"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#requests-fail
      - alert: RhumbErrorBudgetBurns
        expr: |
          rhumb:failed:ratio_rate1d > 3 * 0.0001 and rhumb:failed:ratio_rate2h > 3 * 0.0001
            and sum(increase(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[1d])) > 10
          or
          rhumb:failed:ratio_rate3d > 1 * 0.0001 and rhumb:failed:ratio_rate6h > 1 * 0.0001
            and sum(increase(rhumb_edge_model_requests_total{fault=~"capacity|engine|edge"}[3d])) > 10
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "More requests fail than the objective allows"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#requests-fail
      - alert: RhumbFirstTokensSlow
        expr: |
          rhumb:slow:ratio_rate1h > 14.4 * 0.01 and rhumb:slow:ratio_rate5m > 14.4 * 0.01
            and sum(increase(rhumb_edge_first_tokens_total{objective="missed"}[1h])) > 10
          or
          rhumb:slow:ratio_rate6h > 6 * 0.01 and rhumb:slow:ratio_rate30m > 6 * 0.01
            and sum(increase(rhumb_edge_first_tokens_total{objective="missed"}[6h])) > 10
        labels: {severity: page}
        annotations:
          summary: "Many first tokens are slow"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#first-tokens-are-slow
      - alert: RhumbLatencyBudgetBurns
        expr: |
          rhumb:slow:ratio_rate1d > 3 * 0.01 and rhumb:slow:ratio_rate2h > 3 * 0.01
            and sum(increase(rhumb_edge_first_tokens_total{objective="missed"}[1d])) > 10
          or
          rhumb:slow:ratio_rate3d > 1 * 0.01 and rhumb:slow:ratio_rate6h > 1 * 0.01
            and sum(increase(rhumb_edge_first_tokens_total{objective="missed"}[3d])) > 10
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "More first tokens are slow than the objective allows"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#first-tokens-are-slow
  - name: rhumb
    rules:
      - alert: RhumbOutage
        expr: FAULTS
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.subject }} gets only errors ({{ $labels.kind }})"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#there-is-a-fault
      - alert: RhumbFault
        expr: FAULTS
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "`rhumb doctor` has a fault: {{ $labels.kind }} {{ $labels.subject }}"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#there-is-a-fault
      - alert: RhumbWarning
        expr: WARNINGS
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "`rhumb doctor` has a warning: {{ $labels.kind }} {{ $labels.subject }}"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#there-is-a-fault
      - alert: RhumbClientsLockedOut
        expr: FAULTS
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The guard or issuer {{ $labels.subject }} locks out clients ({{ $labels.kind }})"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#clients-are-locked-out
      - alert: RhumbDependencyBypassed
        expr: FINDINGS
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Most requests for {{ $labels.subject }} are served in a costlier or slower way ({{ $labels.kind }})"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#fallbacks-or-decode-servers-take-everything
      - alert: RhumbBudgetRunsOut
        expr: FINDINGS
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "A budget runs out soon: {{ $labels.subject }}"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-budget-runs-out
      - alert: RhumbBudgetLimitsNothing
        expr: FINDINGS
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.subject }} has no price, so budgets do not limit its use"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-budget-runs-out
      - alert: RhumbNoLeader
        expr: (sum(rhumb_control_plane_leader) or vector(0)) < 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The control plane has no leader, so nothing can be changed"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-voter-is-missing
      - alert: RhumbEdgeHasNoNodes
        expr: rhumb_edge_nodes_serving == 0 and on (job, instance) sum by (job, instance) (rate(rhumb_edge_failures_total{fault=~"capacity|engine|edge"}[5m])) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Edge {{ $labels.instance }} cannot serve any request"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#requests-fail
      - alert: RhumbUsageLogFull
        expr: rhumb_edge_usage_full == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Edge {{ $labels.instance }} cannot record usage"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#usage-is-lost
      - alert: RhumbEdgeDown
        expr: up{rhumb_role="edge"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Edge {{ $labels.instance }} is gone or hangs"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-process-fails
      - alert: RhumbProcessDown
        expr: up{rhumb_role=~"control-plane|region-agent|dns"} == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.rhumb_role }} {{ $labels.instance }} is gone or hangs"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-process-fails
      - alert: RhumbVoterMissing
        expr: rhumb_control_plane_voter_last_heard_seconds > 60
        labels: {severity: ticket}
        annotations:
          summary: "Voter {{ $labels.voter }} is missing"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-voter-is-missing
      - alert: RhumbVoterBehind
        expr: rhumb_control_plane_voter_lag_entries > 10000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Voter {{ $labels.voter }} does not keep up"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-voter-is-missing
      - alert: RhumbNoUsageLeader
        expr: sum(rhumb_control_plane_metering_leader) < 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The usage ledger has no leader"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-voter-is-missing
      - alert: RhumbCertificateExpires
        expr: min by (instance, rhumb_role) ({__name__=~"rhumb_(edge|edge_named|agent|control_plane|dns)_certificate_expiry_seconds"}) - time() < 3 * 86400
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "A certificate of {{ $labels.instance }} is not renewed"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-certificate-expires-soon
      - alert: RhumbCertificateExpiresToday
        expr: min by (instance, rhumb_role) ({__name__=~"rhumb_(edge|edge_named|edge_public|agent|control_plane|dns)_certificate_expiry_seconds"}) - time() < 86400
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within a day"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-certificate-expires-soon
      - alert: RhumbPublicCertificateExpires
        expr: rhumb_edge_public_certificate_expiry_seconds - time() < 21 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The certificate for clients at {{ $labels.instance }} expires within three weeks"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#the-certificate-for-clients
      - alert: RhumbCaExpires
        expr: min(rhumb_control_plane_authority_expiry_seconds) - time() < 90 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The CA expires within 90 days"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#rotate-the-ca
      - alert: RhumbCutOffFromVoters
        expr: min by (instance, rhumb_role) ({__name__=~"rhumb_(edge|agent|dns)_intent_live"}) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} reaches no voter, and does not learn of changes"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-process-fails
      - alert: RhumbStreamsBreak
        expr: increase(rhumb_edge_streams_broken_total[10m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Clients of {{ $labels.instance }} got incomplete responses"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#requests-fail
      - alert: RhumbGuardFails
        expr: |
          sum by (guard) (increase(rhumb_edge_guard_checks_total{outcome="failed"}[10m])) > 5
          and sum by (guard) (rate(rhumb_edge_guard_checks_total{outcome="failed"}[10m]))
            > 0.01 * sum by (guard) (rate(rhumb_edge_guard_checks_total[10m]))
          or on (guard) max by (guard) (label_replace(FINDINGS, "guard", "$1", "subject", "(.*)"))
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Guard {{ $labels.guard }} gives no verdicts, so requests fail or pass unchecked"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-guard-fails
      - alert: RhumbIssuerUnreachable
        expr: |
          sum by (region, issuer) (rate(rhumb_edge_issuer_fetches_total{outcome="failed"}[5m])) > 0
          or on (issuer) max by (issuer) (label_replace(FINDINGS, "issuer", "$1", "subject", "(.*)"))
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Edges{{ with $labels.region }} in {{ . }}{{ end }} cannot fetch the keys of issuer {{ $labels.issuer }}"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#an-issuer-cannot-be-reached
      - alert: RhumbStoreFails
        expr: |
          sum by (region, store) (rate(rhumb_edge_store_requests_total{outcome="failed"}[5m])) > 0
          or on (store) max by (store) (label_replace(FINDINGS, "store", "$1", "subject", "(.*)"))
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Edges{{ with $labels.region }} in {{ . }}{{ end }} cannot use the store of {{ $labels.store }}, so its batches wait"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-store-fails
      - alert: RhumbSuspiciousKey
        expr: max by (measure) (rhumb_suspicious_keys) > 0
        labels: {severity: ticket}
        annotations:
          summary: "An API key may have leaked: {{ $labels.measure }} at five times its own peak"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-key-may-have-leaked
      - alert: RhumbEnginesCrash
        expr: increase(rhumb_agent_engine_exits_total[10m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "Engines on {{ $labels.instance }} keep exiting"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-process-fails
      - alert: RhumbUsageLost
        expr: increase(rhumb_edge_usage_too_old_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Usage of {{ $labels.instance }} reached the ledger too late"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#usage-is-lost
      - alert: RhumbPanics
        expr: increase(rhumb_edge_panics_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Requests panic at {{ $labels.instance }}"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-process-fails
      - alert: RhumbBackupOld
        expr: max(rhumb_control_plane_backup_age_seconds) > 12 * 3600
        labels: {severity: ticket}
        annotations:
          summary: "There has been no backup for 12 hours"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#backups-fail
      - alert: RhumbNoHeadroom
        expr: min by (model) (rhumb_headroom_ratio{regions=~".+,.+"}) < 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.model }} would not survive the loss of a region"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#first-tokens-are-slow
      - alert: RhumbGpuFaulty
        expr: rhumb_agent_gpu_faulty == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.instance }} is faulty"
          runbook_url: file:///usr/share/doc/rhumb/operations.md#a-process-fails
