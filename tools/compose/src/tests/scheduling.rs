//! GPUs, affinity, tolerations, priorities and autoscalers.

use super::*;

#[test]
fn every_way_to_ask_for_a_gpu_becomes_a_count() {
    let reserve = |entry: &str| {
        format!("deploy: {{ resources: {{ reservations: {{ devices: [{entry}] }} }} }}")
    };
    for (keys, devices, note) in [
        ("gpus: all".into(), &["nvidia.com/gpu=1"][..], "`all` becomes one device"),
        ("gpus: [{ driver: amd, count: 2 }]".into(), &["amd.com/gpu=2"], "CDI file"),
        (reserve("{ capabilities: [gpu] }"), &["nvidia.com/gpu=1"], "`all`"),
        (reserve("{ driver: nvidia, device_ids: ['0', '3'] }"), &["nvidia.com/gpu=2"], "one pod"),
        (reserve("{ driver: cdi, device_ids: [a.com/b=x] }"), &["a.com/b=1"], "one pod"),
        (reserve("{ capabilities: [tpu] }"), &[], "no CDI kind is known"),
        (reserve("{ driver: nvidia, count: 0 }"), &[], ""),
        (format!("runtime: nvidia, {}", reserve("{ count: 3 }")), &["nvidia.com/gpu=3"], "CDI"),
        ("runtime: nvidia".into(), &["nvidia.com/gpu=1"], "`all`"),
        (
            "runtime: nvidia, environment: { NVIDIA_VISIBLE_DEVICES: '0,1' }".into(),
            &["nvidia.com/gpu=2"],
            "CDI",
        ),
        ("runtime: nvidia, environment: { NVIDIA_VISIBLE_DEVICES: void }".into(), &[], ""),
        ("runtime: crun".into(), &[], "runtime (a)"),
        (
            "devices: [nvidia.com/gpu=0, nvidia.com/gpu=1, '/dev/kvm:/dev/kvm']".into(),
            &["kvm", "nvidia.com/gpu=2"],
            "grants.devices",
        ),
    ] {
        let done = of(&format!("  a: {{ image: i, {keys} }}"));
        assert_eq!(done.container("a").devices, devices, "{keys}");
        assert!(done.notes_text().contains(note), "{keys}: {}", done.notes_text());
    }
    assert!(refused("  a: { image: i, gpus: [{ count: many }] }").contains("`many`"));
}

/// A Deployment whose pods have the label `role: NAME` and these lines in their spec.
fn deployment(name: &str, pod: &str) -> String {
    format!(
        "---
apiVersion: apps/v1
kind: Deployment
metadata: {{ name: {name} }}
spec:
  template:
    metadata: {{ labels: {{ role: {name} }}, annotations: {{ prometheus.io/port: '9100' }} }}
    spec:
{pod}
      containers:
        - name: c
          image: i
          resources:
            requests: {{ cpu: 500m, memory: 256Mi }}
            limits: {{ memory: 512Mi, nvidia.com/gpu: 2, plugin/fuse: 1, amd.com/gpu: 0 }}
"
    )
}

#[test]
fn kubernetes_placement_becomes_place() {
    let pod = "
      runtimeClassName: nvidia
      priorityClassName: high
      tolerations:
        - { key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }
        - { key: dedicated, value: db }
        - { key: node.kubernetes.io/unreachable, operator: Exists }
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: kubernetes.io/arch, operator: In, values: [amd64, arm64] }
                  - { key: spot, operator: DoesNotExist }
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { role: cache } } }
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { role: gone } } }
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { role: web } } }
            - topologyKey: rack
              labelSelector: { matchExpressions: [{ key: role, operator: In, values: [db, web] }] }";
    let classes = "---
{ apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: { name: high }, value: 1000000 }
---
{ apiVersion: v1, kind: PriorityClass, metadata: { name: low }, value: -5, globalDefault: true }
";
    let unknown_class = deployment("db", "      priorityClassName: other");
    let text =
        [&deployment("web", pod), &deployment("cache", ""), &unknown_class, classes].concat();
    let done = converted(&[("all.yaml", &text)]);
    let web = done.spec("web");
    let place = &web.place;
    assert_eq!(web.containers[0].devices, ["fuse", "nvidia.com/gpu=2"]);
    let require: Vec<String> = place.require.iter().map(ToString::to_string).collect();
    assert_eq!(require, ["arch in [amd64, arm64]", "!spot"]);
    assert_eq!((place.with.len(), place.with[0].to_string()), (1, "cache".into()));
    assert_eq!(place.apart[0].to_string(), "`app in [db, web]` by rack");
    assert!(place.unique_host);
    assert_eq!(place.tolerate, ["dedicated=db", "nvidia.com/gpu"]);
    assert_eq!(["web", "cache", "db"].map(|app| done.spec(app).place.priority), [500, -5, 0]);
    for part in ["selects no pods", "label `rack`", "1000000 becomes 500", "`other` is not in"] {
        assert!(done.notes_text().contains(part), "{part}: {}", done.notes_text());
    }
}

#[test]
fn an_autoscaler_becomes_scale() {
    let translate = |pod: &str, lines: &str| {
        let autoscaler = format!(
            "---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{ name: web }}
spec:
  scaleTargetRef: {{ kind: Deployment, name: web }}
  minReplicas: 2
  maxReplicas: 9
{lines}"
        );
        let done = converted(&[("all.yaml", &(deployment("web", pod) + &autoscaler))]);
        (done.spec("web"), done.notes_text())
    };
    let (spec, _) = translate("", "");
    let scale = spec.scale.unwrap();
    assert_eq!((spec.replicas, scale.min, scale.max, scale.cpu_percent), (2, 2, 9, Some(80)));

    let (spec, notes) = translate(
        "",
        "  behavior: { scaleDown: { stabilizationWindowSeconds: 60 } }
  metrics:
    - resource: { name: cpu, target: { averageValue: 250m } }
    - resource: { name: memory, target: { averageUtilization: 80 } }
    - pods: { metric: { name: queue_length }, target: { averageValue: 1500m } }
    - external: { metric: { name: other } }",
    );
    let scale = spec.scale.unwrap();
    assert_eq!((scale.cpu_percent, scale.memory_percent), (Some(50), Some(40)));
    let metric = scale.metric.unwrap();
    assert_eq!((metric.port, metric.target_milli, scale.down_after_ms), (9100, 1500, 60_000));
    assert!(notes.contains("an unsupported metric is ignored"), "{notes}");

    let (spec, notes) = translate("", "  metrics: [{ external: {} }]");
    assert_eq!((spec.replicas, spec.scale), (2, None));
    assert!(notes.contains("is not autoscaled"), "{notes}");
}
