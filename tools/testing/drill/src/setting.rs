//! Commands that store one value. The same check fits all: a listing shows the value afterwards,
//! and no longer once it is removed.

/// Three command lines, in which `#` stands for a word that is new to the flock.
pub struct Setting {
    pub name: &'static str,
    pub set: &'static str,
    pub unset: &'static str,
    pub list: &'static str,
}

const fn setting(name: &'static str, [set, unset, list]: [&'static str; 3]) -> Setting {
    Setting { name, set, unset, list }
}

#[rustfmt::skip]
pub const SETTINGS: [Setting; 12] = [
    setting("secret", ["secret set # --from-file value", "secret rm #", "secret ls"]),
    setting("config", ["config set # --from-file value", "config rm #", "config ls"]),
    setting("image", ["image push bad --tag #", "image rm #", "image ls"]),
    setting("quota", ["quota set # --pods 5", "quota rm #", "quota ls"]),
    setting("label", ["label n1 #=y", "label n1 #-", "nodes -o json"]),
    setting("taint", ["taint n1 #", "taint n1 #-", "nodes -o json"]),
    setting("operator", ["operator add # --out #", "operator rm #", "operator ls -o name"]),
    setting("silence", ["alerts silence all #/", "alerts unsilence all #/", "alerts silences"]),
    setting("monitor", ["monitor --heartbeat http://127.0.0.1:9/#", "monitor --heartbeat=", "monitor"]),
    setting("ingress", ["ingress set --email #@shop.internal", "ingress set --email=", "ingress set"]),
    setting("mirror", ["registry set #.internal --mirror https://127.0.0.1:9", "registry unset #.internal", "registry ls"]),
    setting("volume", ["volume create #", "volume rm # --now", "volume ls"]),
];

impl Setting {
    /// # Panics
    /// There is no such setting.
    pub fn named(name: &str) -> &'static Self {
        let found = SETTINGS.iter().find(|setting| setting.name == name);
        found.unwrap_or_else(|| panic!("the drill has no setting {name:?}"))
    }
}
