//! Frees the memory of the firmware archive once the drivers are loaded.

use std::path::Path;

use compact::BTreeSet;

/// `MODULE FILE` lines, which `quelea boot build` writes.
const INDEX: &str = "lib/firmware/index";

/// Keeps the files of loaded drivers, which ask for them again when a port comes up or is reset.
pub(super) fn free(root: &Path) {
    // The kernel has its own copy of the microcode.
    let _ = fstree::remove(root.join("kernel"));
    let Ok(index) = std::fs::read_to_string(root.join(INDEX)) else { return };
    let entries = || index.lines().filter_map(|line| line.split_once(' '));
    let is_loaded = |module: &str| root.join("sys/module").join(module).exists();
    let used = BTreeSet::from_iter(entries().filter(|it| is_loaded(it.0)).map(|(_, file)| file));
    for (_, file) in entries().filter(|(_, file)| !used.contains(file)) {
        let _ = std::fs::remove_file(root.join("lib/firmware").join(file));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_loaded_drivers_stay() {
        let root = scratch::temp_dir("firmware");
        let files = ["lib/firmware/a", "lib/firmware/both", "lib/firmware/b", "kernel/x86/code"];
        for file in files.iter().chain(&["sys/module/a/refcnt"]).map(|it| root.join(it)) {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "").unwrap();
        }
        std::fs::write(root.join(INDEX), "b both\na a\na both\nb b\n").unwrap();
        free(&root);
        assert_eq!(files.map(|it| root.join(it).exists()), [true, true, false, false]);
    }
}
