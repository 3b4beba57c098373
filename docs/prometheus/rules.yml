groups:
  - name: quelea
    rules:
      - record: app:cpu_cores
        expr: sum by (namespace, app) (rate(quelea_pod_cpu_seconds_total[5m]))
      - record: app:request_duration_seconds:p99
        expr: |
          histogram_quantile(0.99,
            sum by (namespace, app, le) (rate(quelea_ingress_request_duration_seconds_bucket[5m])))
      - alert: NodeDown
        expr: up{job="quelea"} == 0
        for: 5m
      - alert: NodeUnhealthy
        expr: quelea_node_failures > 0
        for: 5m
      - alert: TaskFailing
        expr: quelea_task_failing == 1
        for: 5m
      - alert: LimitReached
        expr: increase(quelea_limit_refused_total{limit!="dns_cache"}[2m]) > 0
        for: 5m
      - alert: VolumeCopyFailing
        expr: quelea_node_missed_copies > 0
        for: 5m
      - alert: VolumeFilling
        expr: quelea_volume_free_bytes < quelea_volume_limit_bytes / 10 or quelea_volume_free_inodes < quelea_volume_limit_inodes / 10
        for: 5m
      - alert: VolumeDegraded
        expr: max by (namespace, volume) (quelea_volume_degraded) == 1
        for: 5m
      - alert: AppDegraded
        expr: max by (namespace, app) (quelea_app_degraded) == 1
        for: 5m
      - alert: PodCrashLooping
        expr: increase(quelea_pod_restarts_total[15m]) > 3
      - alert: ManyServerErrors
        expr: |
          sum by (namespace, app) (rate(quelea_ingress_requests_total{status="5xx"}[5m]))
            / sum by (namespace, app) (rate(quelea_ingress_requests_total[5m])) > 0.05
        for: 5m
      - alert: CertificateExpiring
        expr: min by (host) (quelea_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
      - alert: DiskFilling
        expr: predict_linear(quelea_disk_free_bytes[6h], 86400) < 0 or predict_linear(quelea_disk_free_inodes[6h], 86400) < 0
        for: 1h
