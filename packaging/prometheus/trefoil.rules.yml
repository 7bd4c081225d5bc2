# Alert rules for a job named `trefoil` that scrapes every controller (docs/operating/monitoring.md).
# Tested by `promtool test rules trefoil.test.yml`.
groups:
  - name: trefoil
    rules:
      - alert: TrefoilDown
        expr: absent(trefoil_raft_leader == 1)
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No controller leads, or none can be scraped. Run 'trefoil quorum status'." }
      - alert: TrefoilInDanger
        expr: max by (kind) (trefoil_alerts{kind=~"no-quorum|states-differ|quorum-went-back|second-quorum|recovery-paused|node-lost|storage-pool-unreachable|volume-failed|vm-lost|vm-interrupted|lb-down|gateway-down|run-failed|host-went-back|storage-pool-error|volume-unavailable|image-unavailable|backup-unavailable"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.kind }}: 'trefoil alert list' shows it, and 'trefoil alert explain {{ $labels.kind }}' has the procedure." }
      - alert: TrefoilNeedsAttention
        expr: max by (kind) (trefoil_alerts{kind!~"no-quorum|states-differ|quorum-went-back|second-quorum|recovery-paused|node-lost|storage-pool-unreachable|volume-failed|vm-lost|vm-interrupted|lb-down|gateway-down|run-failed|host-went-back|storage-pool-error|volume-unavailable|image-unavailable|backup-unavailable"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.kind }}: 'trefoil alert list' shows it, and 'trefoil alert explain {{ $labels.kind }}' has the procedure." }
      - alert: TrefoilLeaderChangesOften
        expr: max(changes(trefoil_raft_term[15m])) > 3
        labels: { severity: warning }
        annotations: { summary: "Elections are frequent. Check the controllers' disks and network." }
