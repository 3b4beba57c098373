//! Several images at once.

use std::path::{Path, PathBuf};

use imagefs::Digest;
use serde_json::{Value, json};

use super::{Registry, SLOW_BYTES_MIN, SLOW_NAME, blob};
use crate::support::{Flock, eventually, hello_spec};

/// Packs `hello` and this many bytes that do not compress.
fn pack(flock: &Flock, name: &str, bytes: usize) -> PathBuf {
    let noise = (0..bytes.div_ceil(32)).flat_map(|n| Digest::of(format!("{name}{n}").as_bytes()).0);
    std::fs::write(flock.dir.join("root/noise"), Vec::from_iter(noise)).unwrap();
    flock.pack_hello(name).unwrap().into()
}

/// A layout's manifest and config.
fn documents(layout: &Path) -> (Value, Value) {
    let parse = |bytes: Vec<u8>| serde_json::from_slice::<Value>(&bytes).unwrap();
    let follow = |to: &Value| parse(blob(layout, to["digest"].as_str().unwrap()).unwrap());
    let manifest =
        follow(&parse(std::fs::read(layout.join("index.json")).unwrap())["manifests"][0]);
    let config = follow(&manifest["config"]);
    (manifest, config)
}

/// Writes an image with the layers of these layouts.
fn stack(layout: &Path, parts: &[PathBuf]) {
    let store = |bytes: &[u8]| {
        let digest = Digest::of(bytes);
        std::fs::write(layout.join("blobs/sha256").join(digest.hex()), bytes).unwrap();
        (json!(digest.to_string()), json!(bytes.len()))
    };
    let (mut manifest, mut config) = documents(&parts[0]);
    (manifest["layers"], config["rootfs"]["diff_ids"]) = (json!([]), json!([]));
    for other in parts {
        let (their_manifest, their_config) = documents(other);
        let layer = &their_manifest["layers"][0];
        store(&blob(other, layer["digest"].as_str().unwrap()).unwrap());
        manifest["layers"].as_array_mut().unwrap().push(layer.clone());
        let diff_id = their_config["rootfs"]["diff_ids"][0].clone();
        config["rootfs"]["diff_ids"].as_array_mut().unwrap().push(diff_id);
    }
    (manifest["config"]["digest"], manifest["config"]["size"]) =
        store(config.to_string().as_bytes());
    let index = json!({ "manifests": [{ "digest": store(manifest.to_string().as_bytes()).0 }] });
    std::fs::write(layout.join("index.json"), index.to_string()).unwrap();
}

fn a_small_image_overtakes_a_large_one(nodes: u8) {
    let flock = Flock::up(&format!("overtake{nodes}"), nodes);
    let hello_bytes = std::fs::metadata(flock.dir.join("root/hello")).unwrap().len() as usize;
    let small = Registry::serve(pack(&flock, "small", 1));
    let base = Registry::serve(pack(&flock, "base", SLOW_BYTES_MIN));
    // Its layers take all regular slots for pulls on a machine with two CPUs.
    let layout = flock.dir.join("large.oci");
    std::fs::create_dir_all(layout.join("blobs/sha256")).unwrap();
    let [a, b] = ["a", "b"].map(|name| pack(&flock, name, 4 * (hello_bytes + SLOW_BYTES_MIN)));
    stack(&layout, &[flock.dir.join("base.oci"), a, b]);
    std::fs::write(layout.join(SLOW_NAME), "").unwrap();
    let large = Registry::serve(layout.clone());

    let run = |app: &str, registry: &Registry| {
        let image = format!("image = \"localhost:{}/team/hello:1\"", registry.port);
        let spec = hello_spec(nodes.into(), "").replacen("hello", app, 1);
        let file = flock.file("app.toml", &spec.replace("image = \"hello\"", &image));
        flock.ok(&["run", &file, "--pull", "missing", "--detach"]);
    };
    let ready = |app: &str| flock.pods("n1", app).iter().filter(|pod| pod["ready"] == true).count();
    let layers = |layout: &Path| {
        let layers = documents(layout).0["layers"].as_array().unwrap().clone();
        layers
            .into_iter()
            .map(|it| format!("/v2/team/hello/blobs/{}", it["digest"].as_str().unwrap()))
    };
    run("large", &large);
    eventually("the large image's layers are on their way", || {
        layers(&layout).all(|path| large.asked.lock().unwrap().contains_key(&path))
    });
    run("small", &small);
    eventually("the small image runs", || ready("small") == usize::from(nodes));
    assert_eq!(ready("large"), 0);

    // An image with a layer that is on its way waits for that, and does not ask for it again.
    run("base", &base);
    // The command has read the config once, and the flock reads it again.
    eventually("its fetch has begun", || {
        base.asked.lock().unwrap().values().any(|times| *times > 1)
    });
    std::fs::remove_file(layout.join(SLOW_NAME)).unwrap();
    eventually("all run", || ready("large") + ready("base") == 2 * usize::from(nodes));
    assert!(layers(&layout).all(|path| !base.asked.lock().unwrap().contains_key(&path)));
}

#[test]
fn a_large_image_does_not_delay_a_small_one() {
    a_small_image_overtakes_a_large_one(1);
}

/// Each node streams some layers from the other one.
#[test]
fn a_large_image_from_a_peer_does_not_delay_a_small_one() {
    a_small_image_overtakes_a_large_one(2);
}
