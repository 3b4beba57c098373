//! A run as SVG: the faults by machine, and below them each service's latency and failures.

use std::time::Duration;

use super::super::servers::ALL;
use super::ledger::{Ledger, Service, Verdict};
use crate::cluster::name;

const LEFT: f64 = 80.0;
const WIDTH: f64 = 1500.0;
const TOP: f64 = 40.0;
const FAULT_LANE: f64 = 36.0;
const SERVICE_LANE: f64 = 90.0;
/// A lane spans 1 ms to 100 s.
const DECADES: f64 = 5.0;
const COLOURS: [(Verdict, &str); 5] = [
    (Verdict::Answered, "#2a7d4f"),
    (Verdict::Interrupted, "#b8860b"),
    (Verdict::NoReplica, "#808080"),
    (Verdict::Lost, "#d01c1c"),
    (Verdict::Hung, "#8a1cd0"),
];

fn text(x: f64, y: f64, colour: &str, words: &str) -> String {
    format!("<text x='{x:.0}' y='{y:.0}' fill='{colour}'>{words}</text>")
}

pub(super) fn svg(ledger: &Ledger) -> String {
    let ends = ledger.requests.iter().map(|request| request.span.end);
    let length = ends.max().unwrap_or_default().max(Duration::from_secs(1));
    let x = |at: Duration| LEFT + WIDTH * at.div_duration_f64(length);
    let lanes: Vec<String> = ALL.into_iter().map(name).chain(["operator".into()]).collect();
    let services_top = TOP + FAULT_LANE * lanes.len() as f64;
    let bottom = services_top + SERVICE_LANE * Service::ALL.len() as f64;
    let mut parts = Vec::new();
    for (at, (verdict, colour)) in COLOURS.into_iter().enumerate() {
        let words = format!("{verdict:?}: {}", ledger.count(verdict));
        parts.push(text(LEFT + 150.0 * at as f64, 20.0, colour, &words));
    }
    parts.push(text(LEFT + 800.0, 20.0, "#333", "height: latency from 1 ms to 100 s, logarithmic"));
    for minute in 0..=length.as_secs() / 60 {
        parts.push(text(
            x(Duration::from_secs(60 * minute)),
            bottom + 16.0,
            "#333",
            &format!("{minute}'"),
        ));
    }
    for (lane, label) in lanes.iter().enumerate() {
        parts.push(text(4.0, TOP + FAULT_LANE * lane as f64 + 20.0, "#333", label));
    }
    for (at, incident) in ledger.incidents.iter().enumerate() {
        let left = x(incident.span.start);
        let top = TOP + FAULT_LANE * incident.node.unwrap_or(ALL.len()) as f64;
        let (width, height) = (x(incident.span.end) - left, bottom - top);
        parts.push(format!(
            "<rect x='{left:.1}' y='{top}' width='{width:.1}' height='{height}' fill='#e8eef7'>\
             <title>{incident}</title></rect>"
        ));
        // Neighbouring labels take turns on two lines.
        parts.push(text(left, top + 12.0 + 14.0 * (at % 2) as f64, "#1c4587", incident.fault));
    }
    // Bars first, so that none covers a label.
    parts.sort_by_key(|part| !part.starts_with("<rect"));
    for (lane, service) in Service::ALL.into_iter().enumerate() {
        let floor = services_top + SERVICE_LANE * (lane + 1) as f64;
        parts.push(text(4.0, floor - SERVICE_LANE / 2.0, "#333", &format!("{service:?}")));
        parts.push(format!("<path d='M{LEFT} {floor}h{WIDTH}' stroke='#bbb'/>"));
        for (verdict, colour) in COLOURS {
            let requests = ledger.requests.iter().filter(|request| request.service == service);
            let dots = requests.filter(|request| ledger.verdict(request) == verdict).map(|it| {
                let ms = (it.span.end - it.span.start).as_secs_f64() * 1e3;
                let y = floor - SERVICE_LANE * ms.max(1.0).log10() / DECADES;
                format!("M{:.0} {y:.0}h0", x(it.span.start))
            });
            let (dots, size) =
                (dots.collect::<String>(), if verdict == Verdict::Answered { 2 } else { 6 });
            parts.push(format!(
                "<path d='{dots}' stroke='{colour}' stroke-width='{size}' stroke-linecap='round'/>"
            ));
        }
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {} {}' font-family='sans-serif' \
         font-size='12' style='background:white'>\n{}\n</svg>\n",
        LEFT + WIDTH + 80.0,
        bottom + 24.0,
        parts.join("\n")
    )
}
