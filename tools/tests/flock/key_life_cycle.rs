//! Operators' keys are enrolled, expire, and are retired or revoked; administrators manage them.

use std::path::Path;

use bundle::Bundle;
use client::invited::Admission;
use client::{Endpoint, full, routes};
use hyper::Method;
use identity::{base64, hex};
use records::{Key, KeyRecord};

use crate::support::{CommandOutput, Flock, eventually, hello_spec};
use crate::trust::{beside_n1, https, status_of};

/// Runs a command over the network, with the bundle in the test's directory `key`.
fn say(flock: &Flock, key: &str, line: &str) -> CommandOutput {
    let mut command = flock.command(&["--flock", &flock.path(key), "--node", "n1@10.77.0.1"]);
    command.args(line.split(' ')).current_dir(&flock.dir);
    flock.on_link(|| command.output()).unwrap().unwrap().into()
}

#[track_caller]
fn ok(flock: &Flock, key: &str, line: &str) -> CommandOutput {
    let said = say(flock, key, line);
    assert_eq!(said.code, 0, "{key}: {line}: {}", said.err);
    said
}

#[track_caller]
fn refused(flock: &Flock, key: &str, line: &str, text: &str) {
    let said = say(flock, key, line);
    assert!(said.code != 0 && said.err.contains(text), "{key}: {line}: {}{}", said.out, said.err);
}

fn add(flock: &Flock, name: &str, options: &str) {
    flock.line(&format!("operator add {name} {options} --out {}", flock.path(name)));
}

fn set_secret(flock: &Flock, name: &str) {
    flock.ok(&["secret", "set", name, "--from-file", &flock.file("value", name)]);
}

#[test]
fn a_colleague_enrols_by_public_key_reads_older_secrets_and_expires() {
    let flock = Flock::up("enrol", 1);
    ["shop/db", "bank/db"].iter().for_each(|name| set_secret(&flock, name));
    let key = flock.line(&format!("operator keygen {}", flock.path("ann"))).trim().to_owned();
    let reply = flock.path("reply");
    flock.refuses(&format!("operator add ann --out {reply} --key {}", &key[..60]), "keygen");
    flock.line(&format!(
        "operator add ann --out {reply} --key {key} --verb secret --namespace shop --expires 30d"
    ));
    flock.refuses(&format!("operator add bob --out {reply}2 --key {key}"), "ann has this key");
    for file in std::fs::read_dir(&reply).unwrap().flatten() {
        assert!(!std::fs::read_to_string(file.path()).unwrap().contains("PRIVATE"));
        std::fs::copy(file.path(), flock.dir.join("ann").join(file.file_name())).unwrap();
    }
    let read = ok(&flock, "ann", "secret get shop/db");
    assert_eq!((&*read.out, &*read.err), ("shop/db", ""));
    refused(&flock, "ann", "secret get bank/db", "`secret` in bank");
    flock.line("operator grant ann --verb secret --namespace shop,bank");
    assert_eq!(ok(&flock, "ann", "secret get bank/db").out, "bank/db");
    assert!(flock.json(&["operator", "ls"])[0]["expires_ms"].is_u64(), "the expiry stays");
    assert!(!flock.line("alert ls").contains("OperatorKeyExpiring"));

    assert!(flock.line("operator grant ann --expires 3d").contains("secret in shop, bank, until"));
    assert!(ok(&flock, "ann", "ps").err.contains("ann expires within 3 days"));
    assert!(flock.line("alert ls").contains("OperatorKeyExpiring"));
    ok(&flock, "ann", "secret set shop/own --from-file value");
    flock.line("operator grant ann --expires 1s");
    eventually("the key has expired", || say(&flock, "ann", "ps").err.contains("has expired"));
    refused(&flock, "ann", "secret get shop/db", "has expired");
    assert!(flock.line("operator ls").contains("(expired)"));
    // Another caller cannot submit for it either, and what it has signed stays.
    let late = identity::OperatorKey::open(&flock.dir.join("ann")).unwrap();
    let late = late.record("x/shop/db", None, None);
    assert_eq!(submit(&flock, &flock.run_dir().join("flock"), &late), Err(403));
    assert_eq!(flock.line("secret get shop/own"), "bank/db");
    flock.line("operator grant ann --expires never");
    assert_eq!(ok(&flock, "ann", "secret get shop/db").err, "");
    flock.refuses("operator grant dev --expires 1d", "hold ca.key");
}

/// Sends a record past the checks of `quelea`.
fn submit(flock: &Flock, bundle: &Path, record: &gossip::Record) -> Result<(), u16> {
    beside_n1(flock, |runtime| {
        let (node, path) = (https(bundle, "operator", "n1"), routes::submit());
        let sent = runtime.block_on(node.send(Method::POST, &path, full(record.encode())));
        sent.map(drop).map_err(|error| status_of(&error))
    })
}

#[test]
fn a_retired_key_keeps_its_rollback_targets_until_it_is_revoked() {
    let flock = Flock::up("retire", 1);
    ["shop/db", "bank/db"].iter().for_each(|name| set_secret(&flock, name));
    let deploy = |version: u32| {
        let text = format!(
            "name: shop\nservices:\n  web: {{ image: hello, environment: {{ V: v{version} }}, \
             stop_grace_period: 1s, deploy: {{ update_config: {{ monitor: 200ms }} }} }}\n"
        );
        flock.file("compose.yaml", &text);
        ok(&flock, "ci", "run compose.yaml");
    };
    let runs = |version: &str| flock.line("app spec shop/web").contains(&format!("\"{version}\""));
    add(&flock, "ci", "--verb deploy --namespace shop");
    (1..=4).for_each(deploy);

    let said = flock.say(&["operator", "rm", "ci", "--retire"]);
    assert!(said.code == 0 && said.err.contains("could read these secrets: shop/db."), "{said:?}");
    refused(&flock, "ci", "ps", "revoked");
    assert_eq!(flock.line("operator ls -o name"), "dev\n");
    assert!(flock.line("history shop/web").contains("ci (retired key)"));
    // Its successor has the same name.
    flock.line(&format!("operator add ci --namespace shop --out {}", flock.path("ci2")));
    ok(&flock, "ci2", "rollback shop/ --revision 1");
    assert!(runs("v1"));
    flock.line("rollback shop/web --generation 2");
    assert!(runs("v2"));

    // The first revokes the successor, and the second the retired key.
    for _ in 0..2 {
        let departure = flock.json(&["operator", "rm", "ci"]);
        assert_eq!(departure["secrets"].to_string(), r#"["shop/db"]"#);
    }
    flock.refuses("rollback shop/web --generation 3", "no longer an operator");
    flock.refuses("rollback shop/ --revision 3", "former operator");
    flock.refuses("operator rm ci", "no operator ci");
}

/// Does for the dev node n3, which is down and forgotten, what `quelead join` does for a machine.
fn join_n3(flock: &Flock, line: &str) -> Result<(), String> {
    let words = Vec::from_iter(line.split_whitespace());
    let bytes = |text: &str| <[u8; 32]>::try_from(base64::decode_url(text).unwrap()).unwrap();
    let half = bytes(words[0].strip_prefix("QUELEA_INVITE=").unwrap());
    let (seed, addr) = words[4].split_once('@').unwrap();
    let tls = identity::pinned::node_tls(bytes(seed)).unwrap();
    let node = Endpoint::Stranger { addr: addr.parse().unwrap(), tls, through: None };
    let admission = beside_n1(flock, |runtime| {
        runtime.block_on(node.post::<Admission>(&routes::join(words[3]), &()))
    });
    let Admission { half: other, mut given, .. } = admission.map_err(|error| error.to_string())?;
    let key = identity::invite::node_key(&half, &hex::decode_array(&other).unwrap());
    given.files.insert("node.key".into(), pki::ed25519::key_pem(&key));
    identity::transfer::write(&flock.run_dir().join("nodes/n3/credentials"), &given.files).unwrap();
    fstree::remove(flock.state_dir().join("n3/gossip")).unwrap();
    flock.line("dev start n3");
    Ok(())
}

fn signers(flock: &Flock, node: &str) -> Vec<String> {
    let operators = flock.json(&["--node", node, "operator", "ls"]);
    let pair =
        |it: &serde_json::Value| format!("{} {}", it["name"], it["signed_by"]).replace('"', "");
    operators.as_array().unwrap().iter().map(pair).collect()
}

#[test]
fn an_administrator_adds_operators_and_nodes_and_stays_below_the_ca() {
    let flock = Flock::up("admins", 3);
    let owner = flock.run_dir().join("flock");
    set_secret(&flock, "shop/db");
    flock.line("dev kill n3");
    add(&flock, "ann", "--admin");
    assert!(!flock.dir.join("ann/ca.key").exists());
    ok(&flock, "ann", "operator add bea --verb secret --out bea");
    assert_eq!(ok(&flock, "bea", "secret get shop/db").out, "shop/db");
    refused(&flock, "bea", "operator add eve --out eve", "bea is not an administrator");
    refused(&flock, "bea", "invite n9", "bea is not an administrator");
    flock.line("operator grant bea --admin");
    for line in ["rm dev", "grant dev --read-only", "rm bea", "grant ann --expires never"] {
        refused(&flock, "ann", &format!("operator {line}"), "only the holder of ca.key");
    }
    refused(&flock, "ann", "operator add eve --admin --out eve", "only the holder of ca.key");
    let ann = identity::OperatorKey::open(&flock.dir.join("ann")).unwrap();
    for name in ["dev", "bea"] {
        let forged = ann.record(&Key::OperatorKey(name).to_string(), None, None);
        assert_eq!(submit(&flock, &flock.dir.join("ann"), &forged), Err(403), "{name}");
    }
    add(&flock, "old", "--read-only");
    ok(&flock, "ann", "operator rm old");
    ok(&flock, "ann", "operator add bob --read-only --out bob");
    ok(&flock, "ann", "operator grant bob --verb deploy,exec");
    ok(&flock, "bea", "operator add carl --read-only --out carl");

    eventually("n3 is forgotten", || flock.say(&["node", "forget", "n3"]).code == 0);
    let unused = ok(&flock, "ann", "invite n4 --installed").out;
    join_n3(&flock, &ok(&flock, "ann", "invite n3 --installed").out).unwrap();
    // The node fetches its image from the others, and the logs are relayed to it.
    flock.file("app.toml", &hello_spec(1, "[place]\nrequire = ['node == n3']\n"));
    ok(&flock, "bob", "run app.toml");
    ok(&flock, "bob", "logs hello");
    let pod = flock.pods("n1", "hello")[0]["claim"].clone();
    assert_eq!(signers(&flock, "n3"), ["ann ca", "bea ca", "bob ann", "carl bea", "dev ca"]);
    let issuer = issuer_of(&owner, "ann");

    flock.line("operator rm bea --retire");
    ok(&flock, "carl", "ps");
    let departure = flock.json(&["operator", "rm", "ann"]);
    assert_eq!(departure["revoked_operators"].to_string(), r#"["bob"]"#);
    assert_eq!(departure["invited_nodes"].to_string(), r#"["n3"]"#);
    eventually("n3 knows", || signers(&flock, "n3") == ["carl ca", "dev ca"]);
    for key in ["ann", "bob", "old"] {
        refused(&flock, key, "ps", "revoked");
    }
    assert!(join_n3(&flock, &unused).unwrap_err().contains("was revoked"));
    ok(&flock, "carl", "logs hello");
    let after = &flock.pods("n3", "hello")[0];
    assert_eq!((&after["claim"], &after["ready"]), (&pod, &true.into()));

    // The revoked key can still make a certificate, which then opens nothing.
    let thief = Bundle::open(&flock.dir.join("ann")).unwrap().with_issuer(issuer);
    let record =
        thief.issue_operator("dev", &KeyRecord::default(), &flock.dir.join("fake")).unwrap();
    refused(&flock, "fake", "ps", "revoked or replaced");
    assert_eq!(submit(&flock, &owner, &record), Err(403));
}

fn issuer_of(bundle: &Path, admin: &str) -> Vec<u8> {
    let (keyring, key) =
        (identity::read_keyring(bundle).unwrap(), Key::OperatorKey(admin).to_string());
    let record = keyring.iter().find(|record| *record.key == key).unwrap();
    KeyRecord::decode(record.body.as_deref().unwrap()).unwrap().issuer
}
