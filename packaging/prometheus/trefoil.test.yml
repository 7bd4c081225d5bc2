rule_files: [trefoil.rules.yml]
tests:
  # All is well for ten minutes. Then everything goes wrong.
  - interval: 1m
    input_series:
      - { series: trefoil_raft_leader, values: 1+0x10 0+0x10 }
      - { series: trefoil_raft_term, values: 1+0x10 2+1x10 }
      - { series: 'trefoil_alerts{kind="node-lost"}', values: 0+0x10 1+0x10 }
      - { series: 'trefoil_alerts{kind="vm-waiting"}', values: 0+0x10 3+0x10 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="TrefoilDown"}', value: 1 }
          - { labels: '{alertname="TrefoilInDanger", kind="node-lost"}', value: 1 }
          - { labels: '{alertname="TrefoilNeedsAttention", kind="vm-waiting"}', value: 1 }
          - { labels: '{alertname="TrefoilLeaderChangesOften"}', value: 1 }
