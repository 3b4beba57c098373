//! The scenarios, by name.

mod arm64;
mod boot;
mod data;
mod debian;
mod edge;
mod fence;
mod flock;
mod installed;
mod kernels;
mod limits;
mod netboot;
mod network;
mod network_volumes;
mod no_shell;
mod operator;
mod power;
mod rack;
mod replicated_volumes;
mod servers;
mod shared_volumes;
mod site;
mod small;
mod state;
mod stranger;
mod suites;

use anyhow::Result;

use crate::{Cluster, Env, figures::Figure, vm::remove_dir};

/// How a scenario ended.
#[derive(Debug)]
pub enum Outcome {
    /// It passed, with these measurements.
    Passed(Vec<Figure>),
    /// It could not be tried.
    Skipped(String),
}

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// One line for people.
    pub about: &'static str,
    /// Part of the short set that every change runs, with unoptimised programs.
    pub smoke: bool,
    pub run: fn(&Env, &str) -> Result<Outcome>,
}

/// All of them, in the order they run.
pub const ALL: &[Scenario] = &[
    Scenario {
        name: "boot_first_line_budget",
        about: "from QEMU's start to PID 1's first line; the images racks get, too",
        smoke: false,
        run: boot::first_line_budget,
    },
    Scenario {
        name: "boot_network_up",
        about: "modules, DHCP with host name and labels, cgroup v2, memory of PID 1, orderly power off",
        smoke: true,
        run: boot::network_up,
    },
    Scenario {
        name: "boot_given_address",
        about: "an address on the command line, and unknown arguments warned about and ignored",
        smoke: false,
        run: boot::given_address,
    },
    Scenario {
        name: "boot_dhcp_trouble",
        about: "a silent server, then a refusing one, then an honest one: the boot goes on and the address comes late",
        smoke: false,
        run: boot::dhcp_trouble,
    },
    Scenario {
        name: "boot_two_dhcp_servers",
        about: "two servers answer, the wrong one first: the lower one's address, its labels, seeds and the firmware's",
        smoke: false,
        run: network::two_dhcp_servers,
    },
    Scenario {
        name: "boot_late_link",
        about: "no carrier at boot: it goes on, and the address comes with the cable",
        smoke: false,
        run: network::late_link,
    },
    Scenario {
        name: "boot_network_mends",
        about: "the network comes up after the boot timed out: the fault clears from console, agent and file",
        smoke: false,
        run: network::mends,
    },
    Scenario {
        name: "boot_several_nics",
        about: "two devices: one primary with the default route, the other with an address; one named by its MAC",
        smoke: false,
        run: network::several_nics,
    },
    Scenario {
        name: "boot_lease_lost",
        about: "a server falls silent: the address stays until the lease ends, goes, and comes back with the server",
        smoke: false,
        run: network::lease_lost,
    },
    Scenario {
        name: "boot_sntp",
        about: "a clock an hour off is stepped before the node runs; lying servers are not believed",
        smoke: false,
        run: network::sntp,
    },
    Scenario {
        name: "boot_ra_only",
        about: "a network of router advertisements without DHCP: the node has an IPv6 address",
        smoke: false,
        run: network::ra_only,
    },
    Scenario {
        name: "boot_module_missing",
        about: "a network device without a driver in the image is named; so is the lack of any other",
        smoke: false,
        run: network::module_missing,
    },
    Scenario {
        name: "boot_hotplug",
        about: "a controller plugged in later gets its driver",
        smoke: false,
        run: network::hotplug,
    },
    Scenario {
        name: "boot_wrong_clock",
        about: "a clock in 1999 is set to the day the kernel was built",
        smoke: false,
        run: boot::wrong_clock,
    },
    Scenario {
        name: "mesh_forms_3",
        about: "three machines, one view, from power on",
        smoke: true,
        run: flock::mesh_forms_3,
    },
    Scenario {
        name: "mesh_forms_5",
        about: "five machines, one view, from power on",
        smoke: false,
        run: flock::mesh_forms_5,
    },
    Scenario {
        name: "partition_minority_heals",
        about: "one of three machines is cut off, is seen dead by the others, and is back after the heal",
        smoke: false,
        run: flock::partition_minority_heals,
    },
    Scenario {
        name: "asymmetric_link_no_flap",
        about: "two machines hear each other through the third only: nobody is declared dead",
        smoke: false,
        run: flock::asymmetric_link_no_flap,
    },
    Scenario {
        name: "orderly_shutdown",
        about: "/sbin/poweroff: the agent ends first, then the machine",
        smoke: false,
        run: flock::orderly_shutdown,
    },
    Scenario {
        name: "runs_app_with_real_limits",
        about: "an app runs; memory, CPU and process limits of cgroup v2 hold inside it",
        smoke: false,
        run: limits::runs_app_with_real_limits,
    },
    Scenario {
        name: "kill9_reschedules_and_rejoins",
        about: "a machine loses power: its replicas start elsewhere; it comes back and joins",
        smoke: true,
        run: flock::kill9_reschedules_and_rejoins,
    },
    Scenario {
        name: "previous_build_shares_a_flock",
        about: "one machine of three has the build before this one: they see each other, share apps, and update them",
        smoke: false,
        run: flock::previous_build_shares_a_flock,
    },
    Scenario {
        name: "frozen_then_resumed_node_fenced",
        about: "a machine paused for half a minute, with its clock, stops its pods that were replaced",
        smoke: false,
        run: fence::frozen_then_resumed_node_fenced,
    },
    Scenario {
        name: "stopped_then_resumed_node_fenced",
        about: "the same for a machine whose clock jumps when it resumes",
        smoke: false,
        run: fence::stopped_then_resumed_node_fenced,
    },
    Scenario {
        name: "floating_address_outlives_power",
        about: "the holder of a floating address loses power: a published port answers there again",
        smoke: false,
        run: edge::floating_address,
    },
    Scenario {
        name: "pod_on_the_local_network",
        about: "a pod has a macvlan link, then an ipvlan link: the modules load, and another machine reaches it",
        smoke: false,
        run: edge::lan,
    },
    Scenario {
        name: "small_guest_runs_three_pods",
        about: "the qemu and the rack image, without firmware, boot by PXE in 128 MiB and run three pods",
        smoke: false,
        run: small::guest_runs_three_pods,
    },
    Scenario {
        name: "minimal_node",
        about: "a build without features boots by PXE in 112 MiB (or --only MIB), joins an ordinary node and runs three pods",
        smoke: false,
        run: small::minimal_node,
    },
    Scenario {
        name: "older_kernel_runs_apps",
        about: "Debian 12's own kernel, a 6.1: images are unpacked, the demo's apps run, replicas find each other, also after a power cut",
        smoke: false,
        run: kernels::older_kernel_runs_apps,
    },
    Scenario {
        name: "escape_suite_real_cgroups",
        about: "the tests of ways out of a container and of leaks, inside a guest with all of cgroup v2",
        smoke: false,
        run: suites::escape_suite_real_cgroups,
    },
    Scenario {
        name: "state_disk_first_boot_grow_persist",
        about: "blank virtio, NVMe and SATA disks are formatted when told to; a power cut loses nothing; grown disks are used",
        smoke: false,
        run: state::first_boot_grow_persist,
    },
    Scenario {
        name: "state_disk_comes_late",
        about: "a labelled disk that a controller finds after the boot: the boot waits for it; without one it continues",
        smoke: false,
        run: state::comes_late,
    },
    Scenario {
        name: "state_disk_bad_inputs",
        about: "disks that are full, read-only, damaged, someone else's, two, or not to be formatted: reported, and not written",
        smoke: false,
        run: state::bad_disks,
    },
    Scenario {
        name: "diskless_rack_power_cycle",
        about: "a rack loses power: its apps are back from the one machine with a disk; without any, the flock begins anew",
        smoke: false,
        run: state::diskless_rack_power_cycle,
    },
    Scenario {
        name: "files_and_secrets_outlive_power",
        about: "a database's machine loses power: acknowledged writes survive and it never starts empty; its secret is in no disk, log, answer or packet",
        smoke: false,
        run: data::files_and_secrets,
    },
    Scenario {
        name: "database_outlives_power",
        about: "PostgreSQL loses its machine's power under load: each transaction that it had confirmed is there",
        smoke: false,
        run: data::database,
    },
    Scenario {
        name: "shared_volumes_outlive_faults",
        about: "PostgreSQL, two web replicas and a backup service share volumes under load: an update, a drain and power cuts, also during moves, lose no acknowledged write",
        smoke: false,
        run: shared_volumes::run,
    },
    Scenario {
        name: "nfs_volume_is_shared",
        about: "three nodes write to one NFS volume and one loses power: no acknowledged file is missing; a single-node volume waits for it",
        smoke: false,
        run: network_volumes::shared::nfs,
    },
    Scenario {
        name: "smb_volume_is_shared",
        about: "the same on SMB, with a password",
        smoke: false,
        run: network_volumes::shared::smb,
    },
    Scenario {
        name: "nfs_server_is_silent",
        about: "for five minutes: other apps, membership, `stop` and a shutdown do not wait for it, and `why` names it",
        smoke: false,
        run: network_volumes::silence::run,
    },
    Scenario {
        name: "rbd_volume_is_fenced",
        about: "PostgreSQL on Ceph RBD under load loses no commit in a drain, a power cut and a freeze; the old node writes nothing after the takeover",
        smoke: false,
        run: network_volumes::rbd::run,
    },
    Scenario {
        name: "iscsi_volume_is_fenced",
        about: "the same on iSCSI, also when the target restarts; a wrong secret, a used LUN and a target without reservations are refused",
        smoke: false,
        run: network_volumes::iscsi::run,
    },
    Scenario {
        name: "gluster_volume_is_shared",
        about: "pods on two machines write to GlusterFS through its NFS server",
        smoke: false,
        run: network_volumes::gluster::run,
    },
    Scenario {
        name: "pool_disk_moves",
        about: "a data disk is pulled under load, put back and put into another machine; no write is lost, and other volumes keep running",
        smoke: false,
        run: network_volumes::pools::moves,
    },
    Scenario {
        name: "pool_mirror_outlives_disks",
        about: "a mirrored pool loses and replaces disks, and never serves from an outdated one",
        smoke: false,
        run: network_volumes::pools::mirror,
    },
    Scenario {
        name: "pool_of_replicated_volume",
        about: "a replicated volume fails over when the disk of its pool is pulled, and heals when that is back",
        smoke: false,
        run: network_volumes::pools::replicated,
    },
    Scenario {
        name: "backup_of_nfs_volume",
        about: "it is backed up to S3 and restored in place; a new machine and a new server recover it with its owners and modes",
        smoke: false,
        run: network_volumes::backup::nfs,
    },
    Scenario {
        name: "backup_of_rbd_volume",
        about: "the same on Ceph RBD",
        smoke: false,
        run: network_volumes::backup::rbd,
    },
    Scenario {
        name: "backup_of_replicated_volume",
        about: "the same with `replicas = 2`, on three machines",
        smoke: false,
        run: network_volumes::backup::replicated,
    },
    Scenario {
        name: "backup_of_database",
        about: "PostgreSQL under load on a replicated volume is backed up without a dump; restored, it has every earlier commit and passes pg_amcheck",
        smoke: false,
        run: network_volumes::backup::database::run,
    },
    Scenario {
        name: "backup_of_nfs_in_a_drill",
        about: "a second flock recovers with --drill, and changes nothing on the NFS server or in the repository",
        smoke: false,
        run: network_volumes::backup::drill::run,
    },
    Scenario {
        name: "backup_of_large_volumes",
        about: "the longest pause of an app whose volume has a million files, or 10 GB",
        smoke: false,
        run: network_volumes::backup::large::run,
    },
    Scenario {
        name: "wrong_clock_destroys_nothing",
        about: "a clock ten years ahead, ten behind, and corrected: alert, data, cron, backups, HTTPS",
        smoke: false,
        run: network_volumes::backup::clock::run,
    },
    Scenario {
        name: "node_without_a_shell",
        about: "a netbooted node gets a device and a proxy by command, keeps them, and runs tcpdump",
        smoke: false,
        run: no_shell::run,
    },
    Scenario {
        name: "install_is_kept_up",
        about: "an installed mirror: scrub, trim, and lost boot entries",
        smoke: false,
        run: installed::disks::upkeep,
    },
    Scenario {
        name: "install_waits_for_its_disk",
        about: "an installed machine does not start without its disk",
        smoke: false,
        run: installed::disks::late,
    },
    Scenario {
        name: "kernel_snapshots",
        about: "they keep their moment; a full store, a killed agent and a shutdown harm no volume and leave nothing behind",
        smoke: false,
        run: replicated_volumes::snapshots::run,
    },
    Scenario {
        name: "volume_operations",
        about: "each operation on each kind of volume keeps the files, or is refused as declared",
        smoke: false,
        run: network_volumes::operations::run,
    },
    Scenario {
        name: "replicated_volume_fails_over",
        about: "the primary of a volume with `replicas = 2` loses power; its pod goes on elsewhere with every acknowledged write",
        smoke: false,
        run: replicated_volumes::failover,
    },
    Scenario {
        name: "replicated_volume_life_cycle",
        about: "it is converted, resized, moved, overridden, deleted and restored; its data and ports are private; a full disk and lost machines are repaired",
        smoke: false,
        run: replicated_volumes::life_cycle::run,
    },
    Scenario {
        name: "replicated_secondary_is_lost",
        about: "100 times, under writers with fsync, empty flushes and O_DIRECT on unequal disks: none hangs or loses a write",
        smoke: false,
        run: replicated_volumes::endurance::secondary,
    },
    Scenario {
        name: "replicated_disks_fail",
        about: "the same with 100 faults of both copies, with disks that hang or fail during a resynchronisation",
        smoke: false,
        run: replicated_volumes::endurance::random,
    },
    Scenario {
        name: "replicated_terabyte",
        about: "a new volume of 1 TiB can fail over within two minutes",
        smoke: false,
        run: replicated_volumes::sizes::terabyte,
    },
    Scenario {
        name: "replicated_resync_speed",
        about: "a blank disk fetches the 2 GB that are used, beside a plain TCP copy",
        smoke: false,
        run: replicated_volumes::sizes::resync,
    },
    Scenario {
        name: "replicated_damage",
        about: "differing copies, bad sectors and file system errors are reported and repaired",
        smoke: false,
        run: replicated_volumes::damage::run,
    },
    Scenario {
        name: "replicated_rolling_upgrades",
        about: "PostgreSQL under load loses no commit in three upgrades of both copies' machines",
        smoke: false,
        run: replicated_volumes::database::upgrades,
    },
    Scenario {
        name: "replicated_database_outlives_faults",
        about: "PostgreSQL under load loses no commit in 30 faults, and passes pg_amcheck",
        smoke: false,
        run: replicated_volumes::database::faults,
    },
    Scenario {
        name: "replicated_database_speed",
        about: "pgbench on a replicated volume, beside a plain one",
        smoke: false,
        run: replicated_volumes::database::speed,
    },
    Scenario {
        name: "power_button_orderly_shutdown",
        about: "pods end by SIGTERM, the node leaves, the disk is unmounted clean, the machine is off",
        smoke: false,
        run: power::power_button_orderly_shutdown,
    },
    Scenario {
        name: "watchdog_resets_hung_agent",
        about: "a hung agent is replaced by PID 1; a PID 1 that stands still is reset by the hardware",
        smoke: false,
        run: power::watchdog_resets_hung_agent,
    },
    Scenario {
        name: "agent_crash_loop_maintenance",
        about: "an agent in a crash loop: Maintenance, seen from another node, with the reason",
        smoke: false,
        run: power::agent_crash_loop_maintenance,
    },
    Scenario {
        name: "kexec_upgrade_rolls_back",
        about: "a new kernel and initramfs are kept when the node is healthy, and rolled back when it is not",
        smoke: false,
        run: power::kexec_upgrade_rolls_back,
    },
    Scenario {
        name: "duplicate_smbios_uuid",
        about: "two machines with one SMBIOS UUID are two nodes, and both say so",
        smoke: false,
        run: power::duplicate_smbios_uuid,
    },
    Scenario {
        name: "pxe_bios_boots_with_labels",
        about: "a blank BIOS machine boots by `quelea boot serve` of a running node, beside the site's DHCP, and joins with its labels",
        smoke: false,
        run: netboot::bios,
    },
    Scenario {
        name: "pxe_bios_undionly",
        about: "the same by the served undionly.kpxe, on the PXE functions of the card's ROM",
        smoke: false,
        run: netboot::bios_undi,
    },
    Scenario {
        name: "pxe_uefi_boots_with_labels",
        about: "the same for UEFI's PXE: iPXE by TFTP, the rest by HTTP",
        smoke: false,
        run: netboot::uefi_pxe,
    },
    Scenario {
        name: "uefi_http_boot_uki",
        about: "the same for UEFI's HTTP boot: one image with the machine's own configuration inside",
        smoke: false,
        run: netboot::uefi_http,
    },
    Scenario {
        name: "pxe_boots_through_a_node",
        about: "the same through a node that has only its image: files, keys and the operator are elsewhere; addresses are the site's",
        smoke: false,
        run: netboot::through_a_node,
    },
    Scenario {
        name: "pxe_own_dhcp_serves_https",
        about: "`boot serve --dhcp` alone: the node pulls by name from another subnet, serves Pebble's certificate, and keeps its address without the server",
        smoke: false,
        run: netboot::serves_https,
    },
    Scenario {
        name: "rack_image_boots",
        about: "the image of racks on server NICs and disk controllers: drivers, state disks, one flock",
        smoke: false,
        run: rack::image_boots,
    },
    Scenario {
        name: "stranger_is_adopted",
        about: "machines without a configuration are found by a node and adopted by their fingerprint, once; a disk remembers it",
        smoke: false,
        run: stranger::is_adopted,
    },
    Scenario {
        name: "install_boots_from_disk",
        about: "a netbooted machine installs itself, starts without its server, and is upgraded; another disk is unchanged",
        smoke: false,
        run: installed::basic::boots_from_disk,
    },
    Scenario {
        name: "install_rack_runs_alone",
        about: "three machines with used disks serve HTTPS and a database, lose all power, boot a fourth, and are upgraded under load",
        smoke: false,
        run: installed::rack::run,
    },
    Scenario {
        name: "install_outlives_power_cuts",
        about: "the power fails at five points of an installation, and the machine is installed all the same",
        smoke: false,
        run: installed::faults::installation,
    },
    Scenario {
        name: "install_upgrade_outlives_faults",
        about: "a kernel that panics, an agent that is never healthy, and ten power cuts: the old or the new slot boots",
        smoke: false,
        run: installed::faults::upgrade,
    },
    Scenario {
        name: "install_mirror_outlives_disks",
        about: "either disk of a mirror fails while running, is missing at boot, and is replaced",
        smoke: false,
        run: installed::disks::mirror,
    },
    Scenario {
        name: "encrypted_machine",
        about: "its disks show no key and no data; it outlives power cuts, also in its installation, upgrades and a cleared TPM",
        smoke: false,
        run: installed::encrypted::life_cycle,
    },
    Scenario {
        name: "encrypted_rack",
        about: "two machines start unattended; an encrypted pool is repaired, and moves to the other",
        smoke: false,
        run: installed::encrypted::rack,
    },
    Scenario {
        name: "encrypted_with_own_key",
        about: "the TPM releases the key only to a verified boot, and only before the agent starts",
        smoke: false,
        run: installed::encrypted::own_key,
    },
    Scenario {
        name: "install_repairs_state",
        about: "a damaged state file system is refused, and repaired on its own machine",
        smoke: false,
        run: installed::disks::repair,
    },
    Scenario {
        name: "install_secure_boot",
        about: "the rack image boots with Microsoft's keys, from the network and from disk",
        smoke: false,
        run: installed::secure_boot::factory_keys,
    },
    Scenario {
        name: "install_own_key",
        about: "a UKI signed with the operator's key boots from the network and from disk; a failed upgrade is rolled back, an unsigned one refused",
        smoke: false,
        run: installed::secure_boot::own_key,
    },
    Scenario {
        name: "install_from_usb",
        about: "a machine boots the USB image, is adopted, and is installed without a boot server",
        smoke: false,
        run: installed::basic::from_usb,
    },
    Scenario {
        name: "install_from_rescue",
        about: "`quelea node install --ssh` writes a disk from another Linux, and the machine boots it",
        smoke: false,
        run: installed::basic::from_rescue,
    },
    Scenario {
        name: "install_previous_build",
        about: "machines of release 0.2, with and without a state disk, are installed in place with their volumes",
        smoke: false,
        run: installed::previous::in_place,
    },
    Scenario {
        name: "install_release_is_upgraded",
        about: "machines that the last release has installed keep a replicated volume through an upgrade; one goes back and serves it",
        smoke: false,
        run: installed::previous::upgrade,
    },
    Scenario {
        name: "server_bond_and_vlan",
        about: "LACP, a VLAN and MTU 9000: a cut leg loses no request, and wrong settings are reverted without touching pods",
        smoke: false,
        run: servers::bond::run,
    },
    Scenario {
        name: "server_active_backup",
        about: "a bond without LACP: each leg is cut under load, and no request is lost",
        smoke: false,
        run: servers::bond::active_backup,
    },
    Scenario {
        name: "server_rented_address",
        about: "nodes with a /32 and an on-link gateway, by DHCP and by rack.toml, join and serve",
        smoke: false,
        run: servers::addresses::rented,
    },
    Scenario {
        name: "server_ipv6_only",
        about: "nodes with static IPv6 addresses and no IPv4 join and serve",
        smoke: false,
        run: servers::addresses::ipv6_only,
    },
    Scenario {
        name: "server_behind_dhcp_relay",
        about: "a machine boots from a server in another subnet, joins and serves",
        smoke: false,
        run: servers::addresses::relay,
    },
    Scenario {
        name: "server_rack_by_lldp",
        about: "six nodes on two lldpd switches get their racks, replicas spread over both, and doctor finds a wrong label",
        smoke: false,
        run: servers::lldp::run,
    },
    Scenario {
        name: "server_hardware",
        about: "an NVMe warning, a missing driver, the firmware's console, module parameters, and the watchdogs of board and BMC",
        smoke: false,
        run: servers::hardware::run,
    },
    Scenario {
        name: "debian_servers",
        about: "three Debian 13 servers: up, upgrades, reboots, faults, small MTUs, Docker, purge",
        smoke: false,
        run: debian::servers,
    },
    Scenario {
        name: "debian_cargo_install",
        about: "`cargo install --git` of the last commit, then `quelea up` on a Debian 13 server, runs an app",
        smoke: false,
        run: debian::cargo_install,
    },
    Scenario {
        name: "debian_wireguard",
        about: "CPU cost of the overlay, of kernel WireGuard and of plain routing between the same two servers",
        smoke: false,
        run: debian::wireguard,
    },
    Scenario {
        name: "debian_chaos",
        about: "web, cache, database and cron under load and seeded faults: no write or request is lost",
        smoke: false,
        run: debian::chaos,
    },
    Scenario {
        name: "arm64_mixed_flock",
        about: "one arm64 and two x86-64 machines: PXE, a build for both, traffic, a volume, an upgrade, failover",
        smoke: false,
        run: arm64::mixed::flock,
    },
    Scenario {
        name: "arm64_escape_suite",
        about: "the escape suite and the seccomp tests on an arm64 kernel",
        smoke: false,
        run: arm64::escape_suite,
    },
    Scenario {
        name: "arm64_large_pages",
        about: "UEFI HTTP boot, installation and upgrade of the rack set with pages of 16 KiB",
        smoke: false,
        run: arm64::installed::large_pages,
    },
    Scenario {
        name: "arm64_secure_boot",
        about: "the same by PXE through shim and GRUB, with Microsoft's keys",
        smoke: false,
        run: arm64::installed::secure_boot,
    },
    Scenario {
        name: "arm64_debian_up",
        about: "`quelea up` and `node upgrade --all` on an arm64 and an x86-64 Debian server",
        smoke: false,
        run: debian::mixed,
    },
];

/// Removes the directory of a test that passed.
fn passed(env: &Env, cluster: Cluster, figures: Vec<Figure>) -> Outcome {
    let dir = cluster.dir.clone();
    drop(cluster);
    if !env.keep {
        remove_dir(&dir);
    }
    Outcome::Passed(figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every test that may be skipped elsewhere runs in some scenario.
    #[test]
    fn all_that_may_be_skipped_is_proven_by_a_scenario() {
        for lacks in skip::KnownGap::ALL {
            let proof = ALL.iter().find(|scenario| scenario.name == lacks.proof());
            assert!(proof.is_some(), "{lacks:?}: no scenario {}", lacks.proof());
        }
        let suites = suites::SUITES;
        assert!(suites.iter().any(|(name, tests)| *name == "limits" && tests.is_empty()));
    }
}
