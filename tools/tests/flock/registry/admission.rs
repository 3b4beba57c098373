//! Images refused for their signatures or vulnerabilities.

use std::fs;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use imagefs::Digest;
use serde_json::{Value, json};

use super::{Registry, fresh};
use crate::support::Flock;

#[test]
fn a_namespace_takes_only_images_signed_by_its_keys() {
    let flock = Flock::up("signatures", 1);
    let layout = fresh(&flock, "signed");
    let index: Value =
        serde_json::from_slice(&fs::read(layout.join("index.json")).unwrap()).unwrap();
    let digest: Digest = index["manifests"][0]["digest"].as_str().unwrap().parse().unwrap();
    let image = format!("localhost:{}/a/hello:1", Registry::serve(layout.clone()).port);
    let plan = |app: &str| flock.say(&["plan", &image, "--pull", "missing", "--name", app]);
    let openssl = |args: &str| {
        Command::new("openssl")
            .args(args.split(' '))
            .current_dir(&flock.dir)
            .output()
            .unwrap()
            .stdout
    };
    for key in ["ours", "theirs"] {
        openssl(&format!("ecparam -genkey -name prime256v1 -out {key}"));
    }
    openssl("ec -in ours -pubout -out ours.pub");
    let set = |file: &str| {
        flock
            .say(&[
                "config",
                "set",
                "shop/signed-by",
                "--from-file",
                flock.dir.join(file).to_str().unwrap(),
            ])
            .code
    };
    assert_eq!((set("ours"), set("ours.pub")), (1, 0));
    assert!(plan("shop/web").err.contains("no signature") && plan("web").code == 0);
    assert!(
        flock
            .say(&["run", "hello", "--name", "shop/web"])
            .err
            .contains("not pulled from a registry")
    );

    let sign = |key: &str, message: &str| {
        BASE64_STANDARD.encode(openssl(&format!(
            "dgst -sha256 -sign {key} {}",
            flock.file("message", message)
        )))
    };
    let put = |name: &str, value: &Value| {
        fs::write(layout.join("blobs").join(name), value.to_string()).unwrap()
    };
    let blob = |value: &Value| {
        let digest = Digest::of(value.to_string().as_bytes());
        put(&format!("sha256/{}", digest.hex()), value);
        digest
    };
    let (tag, other) = (format!("sha256-{}", digest.hex()), Digest::of(b"another image"));
    for (key, subject, code) in [("ours", digest, 0), ("theirs", digest, 1), ("ours", other, 1)] {
        let payload = json!({ "critical": { "image": { "docker-manifest-digest": subject } } });
        let annotations =
            json!({ "dev.cosignproject.cosign/signature": sign(key, &payload.to_string()) });
        put(
            &format!("{tag}.sig"),
            &json!({ "layers": [{ "digest": blob(&payload), "annotations": annotations }] }),
        );
        assert_eq!(plan("shop/web").code, code, "{key} {subject}");
    }
    let signs = "https://sigstore.dev/cosign/sign/v1";
    for (key, subject, predicate, code) in [
        ("ours", digest, signs, 0),
        ("theirs", digest, signs, 1),
        ("ours", other, signs, 1),
        ("ours", digest, "scan", 1),
    ] {
        let statement = json!({ "predicateType": predicate, "subject": [{ "digest": { "sha256": subject.hex() } }] }).to_string();
        let sig = sign(
            key,
            &format!("DSSEv1 28 application/vnd.in-toto+json {} {statement}", statement.len()),
        );
        let envelope =
            json!({ "payload": BASE64_STANDARD.encode(statement), "signatures": [{ "sig": sig }] });
        let bundle = blob(&json!({ "dsseEnvelope": envelope }));
        let layer = json!({ "mediaType": "application/vnd.dev.sigstore.bundle.v0.3+json", "digest": bundle });
        put(&tag, &json!({ "manifests": [{ "digest": blob(&json!({ "layers": [layer] })) }] }));
        assert_eq!(plan("shop/web").code, code, "{key} {subject} {predicate}");
    }
}

#[test]
fn a_vulnerable_image_is_refused_from_a_registry_and_from_a_node() {
    let flock = Flock::up("scan", 1);
    fs::write(flock.dir.join("root/package.json"), r#"{"name":"pad","version":"1.0.0"}"#).unwrap();
    let layout = fresh(&flock, "old");
    let affected =
        json!([{ "package": { "ecosystem": "npm", "name": "pad" }, "versions": ["1.0.0"] }]);
    let advisory = json!({ "id": "TEST-1", "database_specific": { "severity": "HIGH" }, "affected": affected });
    let osv = flock.file("osv.json", &advisory.to_string());
    let run = |image: &str, osv: &str, max: &str| {
        flock.say(&["run", image, "-d", "--pull", "missing", "--osv", osv, "--max-severity", max])
    };
    let remote = format!("localhost:{}/a/hello:1", Registry::serve(layout.clone()).port);
    let from_registry = run(&remote, &osv, "medium");
    flock.ok(&["image", "import", layout.to_str().unwrap()]);
    for refused in [from_registry, run("old", &osv, "medium")] {
        assert!(refused.code == 1 && refused.err.contains("TEST-1"), "{refused:?}");
    }
    assert!(run("old", &flock.file("empty.json", "[]"), "none").err.contains("no OSV advisories"));
    assert_eq!(flock.json(&["ls"]), json!([]));
    assert_eq!(run("old", &osv, "high").code, 0);
    assert_eq!(flock.json(&["image", "scan", "old"])["packages"][0]["name"], "pad");
}
