//! Temperatures (hwmon) and memory errors (EDAC).

use std::path::Path;

use crate::{entries, number, target, text};

/// A sensor with only a critical limit counts as hot this far below it.
const MARGIN_C: u64 = 5;
/// Drivers report higher limits where there is none.
const LIMIT_C_MAX: u64 = 150;

/// The hottest sensor of a chip, measured against its limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Temperature {
    /// The device, such as `coretemp.0` or `nvme1`.
    pub chip: String,
    pub celsius: u64,
    pub limit: Option<u64>,
}

pub(crate) fn temperatures(sys: &Path) -> Vec<Temperature> {
    let hottest = |(_, dir): (String, std::path::PathBuf)| {
        let (name, device) = (text(&dir, "name"), target(&dir, "device"));
        let chip = if device.starts_with(&name) {
            device
        } else {
            format!("{name} {device}").trim().to_owned()
        };
        let read = |(file, _): (String, _)| {
            let sensor = file.strip_suffix("_input").filter(|it| it.starts_with("temp"))?;
            let celsius = |what| Some(number(&dir, &format!("{sensor}_{what}"))? / 1000);
            let limit = |what| celsius(what).filter(|it| (MARGIN_C + 1..LIMIT_C_MAX).contains(it));
            // k10temp has a constant `max` that healthy CPUs exceed.
            let max = limit("max").filter(|_| name != "k10temp");
            let limit = limit("crit").map(|it| it - MARGIN_C).or(max);
            Some(Temperature { chip: chip.clone(), celsius: celsius("input")?, limit })
        };
        entries(&dir)
            .into_iter()
            .filter_map(read)
            .max_by_key(|it| it.celsius + LIMIT_C_MAX - it.limit.unwrap_or(LIMIT_C_MAX))
    };
    entries(&sys.join("class/hwmon")).into_iter().filter_map(hottest).collect()
}

/// Since the boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryErrors {
    pub corrected: u64,
    pub uncorrected: u64,
}

/// `None` if no driver watches the memory.
pub(crate) fn memory_errors(sys: &Path) -> Option<MemoryErrors> {
    let controllers = entries(&sys.join("devices/system/edac/mc"));
    let sum = |file| {
        controllers.iter().filter_map(|(_, dir)| number(dir, file)).reduce(u64::saturating_add)
    };
    Some(MemoryErrors { corrected: sum("ce_count")?, uncorrected: sum("ue_count")? })
}
