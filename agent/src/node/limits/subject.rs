//! Names the pod, app or client that fills a limit.

use std::net::IpAddr;

use limits::Holder;

use super::tracker::Subject;
use crate::node::pods::LocalPod;
use crate::node::{Cluster, LocalPods, Services};

/// A subject names one app at most, because that app's readers see it.
pub(super) fn describe(
    holder: &Holder,
    cluster: &Cluster,
    pods: &LocalPods,
    services: &Services,
) -> Subject {
    let pod = |ip: IpAddr| pod_at(ip, pods, services);
    match holder {
        Holder::Address(ip) => {
            pod(*ip).unwrap_or_else(|| Subject { text: format!("client {ip}"), app: None })
        }
        Holder::Port { port, client } => client.and_then(pod).unwrap_or_else(|| {
            let service = cluster.apps.addresses().claimants(*port.ip()).next();
            let owner = service.map(|(namespace, app)| of_app("app", format!("{namespace}/{app}")));
            let Subject { text, app } = owner
                .or_else(|| pod((*port.ip()).into()))
                .unwrap_or_else(|| Subject { text: port.ip().to_string(), app: None });
            let client = client.map(|ip| format!("client {ip} of ")).unwrap_or_default();
            let port = Some(port.port()).filter(|port| *port != 0);
            let port = port.map(|port| format!("port {port} of ")).unwrap_or_default();
            Subject { text: format!("{client}{port}{text}"), app }
        }),
        Holder::App(app) if app.is_empty() => Subject::default(),
        Holder::App(app) => of_app("app", app.clone()),
    }
}

fn of_app(noun: &str, app: String) -> Subject {
    Subject { text: format!("{noun} {app}"), app: Some(app) }
}

fn of_pod(pod: &LocalPod) -> Subject {
    let record = pod.record();
    Subject {
        text: format!("pod {}/{}", record.namespace, record.pod_name()),
        app: Some(format!("{}/{}", record.namespace, record.app)),
    }
}

fn pod_at(ip: IpAddr, pods: &LocalPods, services: &Services) -> Option<Subject> {
    let has_ip = |pod: &&LocalPod| ip == pod.checkpoint.addr.ip4 || ip == pod.checkpoint.addr.ip6;
    pods.iter().map(|(_, pod)| pod).find(has_ip).map(of_pod).or_else(|| {
        let directory = services.directory();
        let IpAddr::V4(ip) = ip else { return None };
        directory.range.filter(|range| range.contains(ip))?;
        let mut apps = directory.apps.iter().filter(|(_, app)| !app.borrowed);
        let ((namespace, app), _) = apps.find(|(_, app)| app.pods.iter().any(|it| it.ip == ip))?;
        Some(of_app("a pod of app", format!("{namespace}/{app}")))
    })
}
