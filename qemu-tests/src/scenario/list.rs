//! The name and purpose of each scenario.

use super::{
    Kind, Run, Scenario, arm64, boot, data, debian, edge, extended_image, fence, flock, installed,
    kernels, limits, netboot, network, network_volumes, no_shell, power, rack, replicated_volumes,
    servers, shared_volumes, small, state, stranger, suites,
};

const fn full(name: &'static str, run: Run, about: &'static str) -> Scenario {
    Scenario { name, about, kind: Kind::Full, run }
}

const fn endurance(name: &'static str, run: Run, about: &'static str) -> Scenario {
    Scenario { name, about, kind: Kind::Endurance, run }
}

const fn smoke(name: &'static str, run: Run, about: &'static str) -> Scenario {
    Scenario { name, about, kind: Kind::Smoke, run }
}

const fn benchmark(name: &'static str, run: Run, about: &'static str) -> Scenario {
    Scenario { name, about, kind: Kind::Benchmark, run }
}

/// All of them, in the order they run.
pub const ALL: &[Scenario] = &[
    full(
        "boot_first_line_budget",
        boot::first_line_budget,
        "from QEMU's start to PID 1's first line; the images racks get, too",
    ),
    smoke(
        "boot_network_up",
        boot::network_up,
        "modules, DHCP with host name and labels, cgroup v2, memory of PID 1, orderly power off",
    ),
    full(
        "boot_given_address",
        boot::given_address,
        "an address on the command line, and unknown arguments warned about and ignored",
    ),
    full(
        "boot_dhcp_trouble",
        boot::dhcp_trouble,
        "a silent server, then a refusing one, then an honest one: the boot goes on and the address comes late",
    ),
    full(
        "boot_two_dhcp_servers",
        network::two_dhcp_servers,
        "two servers answer, the wrong one first: the lower one's address, its labels, seeds and the firmware's",
    ),
    full(
        "boot_late_link",
        network::late_link,
        "no carrier at boot: it goes on, and the address comes with the cable",
    ),
    full(
        "boot_network_mends",
        network::mends,
        "the network comes up after the boot timed out: the fault clears from console, agent and file",
    ),
    full(
        "boot_several_nics",
        network::several_nics,
        "two devices: one primary with the default route, the other with an address; one named by its MAC",
    ),
    full(
        "boot_lease_lost",
        network::lease_lost,
        "a server falls silent: the address stays until the lease ends, goes, and comes back with the server",
    ),
    full(
        "boot_sntp",
        network::sntp,
        "a clock an hour off is stepped before the node runs; lying servers are not believed",
    ),
    full(
        "boot_ra_only",
        network::ra_only,
        "a network of router advertisements without DHCP: the node has an IPv6 address",
    ),
    full(
        "boot_module_missing",
        network::module_missing,
        "a network device without a driver in the image is named; so is the lack of any other",
    ),
    full("boot_hotplug", network::hotplug, "a controller plugged in later gets its driver"),
    full(
        "boot_wrong_clock",
        boot::wrong_clock,
        "a clock in 1999 is set to the day the kernel was built",
    ),
    full("mesh_forms_3", flock::mesh_forms_3, "three machines, one view, from power on"),
    benchmark("mesh_forms_5", flock::mesh_forms_5, "five machines, one view, from power on"),
    full(
        "partition_minority_heals",
        flock::partition_minority_heals,
        "one of three machines is cut off, is seen dead by the others, and is back after the heal",
    ),
    full(
        "asymmetric_link_no_flap",
        flock::asymmetric_link_no_flap,
        "two machines hear each other through the third only: nobody is declared dead",
    ),
    full(
        "orderly_shutdown",
        flock::orderly_shutdown,
        "/sbin/poweroff: the agent ends first, then the machine",
    ),
    full(
        "runs_app_with_real_limits",
        limits::runs_app_with_real_limits,
        "an app runs; memory, CPU and process limits of cgroup v2 hold inside it",
    ),
    full(
        "shortages_evict_their_cause",
        replicated_volumes::shortage::evictions,
        "pods fill memory and disk beside PostgreSQL: the right ones go, and no commit is lost",
    ),
    smoke(
        "kill9_reschedules_and_rejoins",
        flock::kill9_reschedules_and_rejoins,
        "a machine loses power: its replicas start elsewhere; it comes back and joins",
    ),
    full(
        "previous_build_shares_a_flock",
        flock::previous_build_shares_a_flock,
        "one machine of three has the build before this one: they see each other, share apps, and update them",
    ),
    full(
        "frozen_then_resumed_node_fenced",
        fence::frozen_then_resumed_node_fenced,
        "a machine paused for half a minute, with its clock, stops its pods that were replaced",
    ),
    full(
        "stopped_then_resumed_node_fenced",
        fence::stopped_then_resumed_node_fenced,
        "the same for a machine whose clock jumps when it resumes",
    ),
    full(
        "floating_address_outlives_power",
        edge::floating_address,
        "the holder of a floating address loses power: a published port answers there again",
    ),
    full(
        "address_is_announced_by_bgp",
        edge::bgp,
        "BIRD runs in a pod of a machine that boots Quelea; its router gets the route, and drops it after a power cut",
    ),
    full(
        "pod_on_the_local_network",
        edge::lan,
        "a pod has a macvlan link, then an ipvlan link: the modules load, and another machine reaches it",
    ),
    full(
        "small_guest_runs_three_pods",
        small::guest_runs_three_pods,
        "the qemu and the rack image, without firmware, boot by PXE in 128 MiB and run three pods",
    ),
    full(
        "minimal_node",
        small::minimal_node,
        "a build without features boots by PXE in 112 MiB (or --only MIB), joins an ordinary node and runs three pods",
    ),
    full(
        "older_kernel_runs_apps",
        kernels::older_kernel_runs_apps,
        "Debian 12's own kernel, a 6.1: images are unpacked, the demo's apps run, replicas find each other, also after a power cut",
    ),
    full(
        "escape_suite_real_cgroups",
        suites::escape_suite_real_cgroups,
        "the tests of ways out of a container and of leaks, inside a guest with all of cgroup v2",
    ),
    full(
        "state_disk_first_boot_grow_persist",
        state::first_boot_grow_persist,
        "blank virtio, NVMe and SATA disks are formatted when told to; a power cut loses nothing; grown disks are used",
    ),
    full(
        "state_disk_comes_late",
        state::comes_late,
        "a labelled disk that a controller finds after the boot: the boot waits for it; without one it continues",
    ),
    full(
        "state_disk_bad_inputs",
        state::bad_disks,
        "disks that are full, read-only, damaged, someone else's, two, or not to be formatted: reported, and not written",
    ),
    full(
        "diskless_rack_power_cycle",
        state::diskless_rack_power_cycle,
        "a rack loses power: its apps are back from the one machine with a disk; without any, the flock begins anew",
    ),
    full(
        "files_and_secrets_outlive_power",
        data::files_and_secrets,
        "a database's machine loses power: acknowledged writes survive and it never starts empty; its secret is in no disk, log, answer or packet",
    ),
    full(
        "database_outlives_power",
        data::database,
        "PostgreSQL loses its machine's power under load: each transaction that it had confirmed is there",
    ),
    full(
        "shared_volumes_outlive_faults",
        shared_volumes::faults,
        "PostgreSQL, two web replicas and a backup service share volumes under load: an update and power cuts, also during a move, lose no acknowledged write",
    ),
    endurance(
        "shared_volumes_outlive_moves",
        shared_volumes::moves,
        "the same for a drain, and for power cuts of either machine at further moments of a move",
    ),
    full(
        "nfs_volume_is_shared",
        network_volumes::shared::nfs,
        "three nodes write to one NFS volume and one loses power: no acknowledged file is missing; a single-node volume waits for it",
    ),
    full("smb_volume_is_shared", network_volumes::shared::smb, "the same on SMB, with a password"),
    full(
        "nfs_server_is_silent",
        network_volumes::silence::run,
        "for five minutes: other apps, membership, `stop` and a shutdown do not wait for it, and `why` names it",
    ),
    full(
        "rbd_volume_is_fenced",
        network_volumes::rbd::run,
        "PostgreSQL on Ceph RBD under load loses no commit in a drain, a power cut and a freeze; the old node writes nothing after the takeover",
    ),
    full(
        "iscsi_volume_is_fenced",
        network_volumes::iscsi::on_tgt,
        "the same on iSCSI, also when the connection is reset or the target restarts; a wrong secret, a used LUN and a target without reservations are refused",
    ),
    full(
        "iscsi_volume_on_lio",
        network_volumes::iscsi::on_lio,
        "the same on Linux's own target, with iscsid on the nodes",
    ),
    full(
        "iscsi_node_reconnects",
        network_volumes::iscsi::one_node::run,
        "a pod writes on through resets, a busy target and restarts of iscsid; a lone node gets its LUN back after a power cut, and from release 0.4",
    ),
    full(
        "gluster_volume_is_shared",
        network_volumes::gluster::run,
        "pods on two machines write to GlusterFS through its NFS server",
    ),
    full(
        "pool_disk_moves",
        network_volumes::pools::moves,
        "a data disk is pulled under load, put back and put into another machine; no write is lost, and other volumes keep running",
    ),
    full(
        "pool_mirror_outlives_disks",
        network_volumes::pools::mirror,
        "a mirrored pool loses and replaces disks, and never serves from an outdated one",
    ),
    full(
        "pool_of_replicated_volume",
        network_volumes::pools::replicated,
        "a replicated volume fails over when the disk of its pool is pulled, and heals when that is back",
    ),
    full(
        "backup_of_nfs_volume",
        network_volumes::backup::nfs,
        "it is backed up to S3 and restored in place; a new machine and a new server recover it with its owners and modes",
    ),
    full("backup_of_rbd_volume", network_volumes::backup::rbd, "the same on Ceph RBD"),
    full(
        "backup_of_replicated_volume",
        network_volumes::backup::replicated,
        "the same with `replicas = 2`, on three machines",
    ),
    full(
        "backup_of_database",
        network_volumes::backup::database::run,
        "PostgreSQL under load on a replicated volume is backed up without a dump; restored, it has every earlier commit and passes pg_amcheck",
    ),
    full(
        "backup_of_nfs_in_a_drill",
        network_volumes::backup::drill::run,
        "a second flock recovers with --drill, and changes nothing on the NFS server or in the repository",
    ),
    benchmark(
        "backup_of_large_volumes",
        network_volumes::backup::large::run,
        "the longest pause of an app whose volume has a million files, or 10 GB",
    ),
    full(
        "wrong_clock_destroys_nothing",
        network_volumes::backup::clock::run,
        "a clock ten years ahead, ten behind, and corrected: alert, data, cron, backups, HTTPS",
    ),
    full(
        "node_without_a_shell",
        no_shell::run,
        "a netbooted node gets a device and a proxy by command, keeps them, and runs tcpdump",
    ),
    full(
        "install_is_kept_up",
        installed::disks::upkeep,
        "an installed mirror: scrub, trim, and lost boot entries",
    ),
    full(
        "install_waits_for_its_disk",
        installed::disks::late,
        "an installed machine does not start without its disk",
    ),
    full(
        "kernel_snapshots",
        replicated_volumes::snapshots::run,
        "they keep their moment; a full store, a killed agent and a shutdown harm no volume and leave nothing behind",
    ),
    full(
        "volume_operations",
        network_volumes::operations::run,
        "each operation on each kind of volume keeps the files, or is refused as declared",
    ),
    full(
        "replicated_volume_fails_over",
        replicated_volumes::failover,
        "the primary of a volume with `replicas = 2` loses power; its pod goes on elsewhere with every acknowledged write",
    ),
    full(
        "replicated_volume_life_cycle",
        replicated_volumes::life_cycle::run,
        "it is converted, resized, moved, overridden, deleted and restored; its data and ports are private; a full disk and lost machines are repaired",
    ),
    full(
        "replicated_rack_is_away",
        replicated_volumes::racks::run,
        "a planned absence replaces no voter and blocks the others' reboots; after a power cut the voters return to three racks",
    ),
    endurance(
        "replicated_disks_fail",
        replicated_volumes::endurance::random,
        "100 faults of both copies, under writers with fsync, empty flushes and O_DIRECT on unequal disks: none hangs or loses a write",
    ),
    endurance(
        "replicated_secondary_is_lost",
        replicated_volumes::endurance::secondary,
        "the same with only the four losses of the secondary, 25 times each",
    ),
    full(
        "replicated_terabyte",
        replicated_volumes::sizes::terabyte,
        "a new volume of 1 TiB can fail over within two minutes",
    ),
    benchmark(
        "replicated_resync_speed",
        replicated_volumes::sizes::resync,
        "a blank disk fetches the 2 GB that are used, beside a plain TCP copy",
    ),
    full(
        "replicated_damage",
        replicated_volumes::damage::run,
        "differing copies, bad sectors and file system errors are reported and repaired",
    ),
    endurance(
        "replicated_rolling_upgrades",
        replicated_volumes::database::upgrades,
        "PostgreSQL under load loses no commit in three upgrades of both copies' machines",
    ),
    endurance(
        "replicated_database_outlives_faults",
        replicated_volumes::database::faults,
        "PostgreSQL under load loses no commit in 30 faults, and passes pg_amcheck",
    ),
    benchmark(
        "replicated_database_speed",
        replicated_volumes::database::speed,
        "pgbench on a replicated volume, beside a plain one",
    ),
    full(
        "power_button_orderly_shutdown",
        power::power_button_orderly_shutdown,
        "pods end by SIGTERM, the node leaves, the disk is unmounted clean, the machine is off",
    ),
    full(
        "watchdog_resets_hung_agent",
        power::watchdog_resets_hung_agent,
        "a hung agent is replaced by PID 1; a PID 1 that stands still is reset by the hardware",
    ),
    full(
        "agent_crash_loop_maintenance",
        power::agent_crash_loop_maintenance,
        "an agent in a crash loop: Maintenance, seen from another node, with the reason",
    ),
    full(
        "kexec_upgrade_rolls_back",
        power::kexec_upgrade_rolls_back,
        "a new kernel and initramfs are kept when the node is healthy, and rolled back when it is not",
    ),
    full(
        "duplicate_smbios_uuid",
        power::duplicate_smbios_uuid,
        "two machines with one SMBIOS UUID are two nodes, and both say so",
    ),
    full(
        "pxe_bios_boots_with_labels",
        netboot::bios,
        "a blank BIOS machine boots by `quelea boot serve` of a running node, beside the site's DHCP, and joins with its labels",
    ),
    full(
        "pxe_bios_undionly",
        netboot::bios_undi,
        "the same by the served undionly.kpxe, on the PXE functions of the card's ROM",
    ),
    full(
        "pxe_uefi_boots_with_labels",
        netboot::uefi_pxe,
        "the same for UEFI's PXE: iPXE by TFTP, the rest by HTTP",
    ),
    full(
        "uefi_http_boot_uki",
        netboot::uefi_http,
        "the same for UEFI's HTTP boot: one image with the machine's own configuration inside",
    ),
    full(
        "pxe_boots_through_a_node",
        netboot::through_a_node,
        "the same through a node that has only its image: files, keys and the operator are elsewhere; addresses are the site's",
    ),
    full(
        "pxe_own_dhcp_serves_https",
        netboot::serves_https,
        "`boot serve --dhcp` alone: the node pulls by name from another subnet, serves Pebble's certificate, and keeps its address without the server",
    ),
    full(
        "rack_image_boots",
        rack::image_boots,
        "the image of racks on server NICs and disk controllers: drivers, state disks, one flock",
    ),
    full(
        "stranger_is_adopted",
        stranger::is_adopted,
        "machines without a configuration are found by a node and adopted by their fingerprint, once; a disk remembers it",
    ),
    full(
        "install_boots_from_disk",
        installed::basic::boots_from_disk,
        "a netbooted machine installs itself, starts without its server, and is upgraded; another disk is unchanged",
    ),
    full(
        "install_rack_runs_alone",
        installed::rack::run,
        "three machines with used disks serve HTTPS and a database, lose all power, boot a fourth, and are upgraded under load",
    ),
    full(
        "install_outlives_power_cuts",
        installed::faults::installation,
        "the power fails at five points of an installation, and the machine is installed all the same",
    ),
    full(
        "install_upgrade_outlives_faults",
        installed::faults::upgrade,
        "a kernel that panics, an agent that is never healthy, and ten power cuts: the old or the new slot boots",
    ),
    full(
        "install_mirror_outlives_disks",
        installed::disks::mirror,
        "either disk of a mirror fails while running, is missing at boot, and is replaced",
    ),
    full(
        "encrypted_machine",
        installed::encrypted::life_cycle,
        "its disks show no key and no data; it outlives power cuts, also in its installation, upgrades and a cleared TPM",
    ),
    full(
        "encrypted_rack",
        installed::encrypted::rack,
        "two machines start unattended; an encrypted pool is repaired, and moves to the other",
    ),
    full(
        "encrypted_with_own_key",
        installed::encrypted::own_key,
        "the TPM releases the key only to a verified boot, and only before the agent starts; a prepared update of dbx needs no operator",
    ),
    full(
        "encrypted_key_is_sealed",
        installed::sealing::run,
        "no key is sealed to an empty or missing PCR; the spare key for a firmware update lasts for one boot or one day",
    ),
    full(
        "install_repairs_state",
        installed::disks::repair,
        "a damaged state file system is refused, and repaired on its own machine",
    ),
    full(
        "install_secure_boot",
        installed::secure_boot::factory_keys,
        "the rack image boots with Microsoft's keys, from the network and from disk",
    ),
    full(
        "install_own_key",
        installed::secure_boot::own_key,
        "a UKI signed with the operator's key boots from the network and from disk; a failed upgrade is rolled back, an unsigned one refused",
    ),
    full(
        "install_from_usb",
        installed::basic::from_usb,
        "a machine boots the USB image, is adopted, and is installed without a boot server",
    ),
    full(
        "install_from_rescue",
        installed::basic::from_rescue,
        "`quelea node install --ssh` writes a disk from another Linux, and the machine boots it",
    ),
    full(
        "install_previous_build",
        installed::previous::in_place,
        "machines of release 0.2, with and without a state disk, are installed in place with their volumes",
    ),
    full(
        "install_release_is_upgraded",
        installed::previous::upgrade,
        "machines that the last release has installed keep a replicated volume through an upgrade; one goes back and serves it",
    ),
    full(
        "server_bond_and_vlan",
        servers::bond::run,
        "LACP, a VLAN and MTU 9000: a cut leg loses no request, and wrong settings are reverted without touching pods",
    ),
    full(
        "server_active_backup",
        servers::bond::active_backup,
        "a bond without LACP: each leg is cut under load, and no request is lost",
    ),
    full(
        "server_rented_address",
        servers::addresses::rented,
        "nodes with a /32 and an on-link gateway, by DHCP and by rack.toml, join and serve",
    ),
    full(
        "server_ipv6_only",
        servers::addresses::ipv6_only,
        "nodes with static IPv6 addresses and no IPv4 join and serve",
    ),
    full(
        "server_behind_dhcp_relay",
        servers::addresses::relay,
        "a machine boots from a server in another subnet, joins and serves",
    ),
    full(
        "server_rack_by_lldp",
        servers::lldp::run,
        "six nodes on two lldpd switches get their racks, replicas spread over both, and doctor finds a wrong label",
    ),
    full(
        "image_module_out_of_tree",
        extended_image::module_out_of_tree,
        "a pod uses the device of an added module by its CDI spec, also after an upgrade; an image without them is refused",
    ),
    full(
        "image_backported_kernel",
        extended_image::backported_kernel,
        "Debian's newest backported kernel, from its split packages, boots, joins and runs a pod",
    ),
    full(
        "image_iso",
        extended_image::iso,
        "a machine boots the ISO from a USB CD drive, is adopted, runs a pod, and is installed",
    ),
    full(
        "image_used_server",
        extended_image::used_server,
        "a machine with a MegaRAID, UHCI and an IOMMU joins and runs a pod; `--module` mends its missing driver",
    ),
    full(
        "server_hardware",
        servers::hardware::run,
        "an NVMe warning, a missing driver, the firmware's console, module parameters, and the watchdogs of board and BMC",
    ),
    full(
        "server_cards",
        servers::cards::run,
        "ethtool reads back each card setting; a wrong FEC cuts the link and is reverted; sysfs values",
    ),
    full(
        "server_bmc",
        servers::bmc::run,
        "a fan and a memory fault of ipmi_sim raise alerts, which clear; a missing watchdog is reported",
    ),
    full(
        "debian_servers",
        debian::servers,
        "three Debian 13 servers: up, upgrades, reboots, faults, small MTUs, Docker, purge",
    ),
    endurance(
        "debian_backup",
        debian::backup,
        "5 GiB of files that keep changing on plain ext4 get a consistent backup, with a short pause",
    ),
    full(
        "debian_repository",
        debian::guides::repository,
        "a server without Rust installs and upgrades by apt, and refuses altered or forged packages",
    ),
    full("guide_postgres", debian::guides::postgres, "the guide to PostgreSQL works as printed"),
    full(
        "guide_rack",
        debian::guides::rack,
        "the rack guide works as printed, from three machines that are off and have used disks to an installed flock",
    ),
    full(
        "debian_lived_in",
        debian::lived_in,
        "a server with needrestart, AppArmor, ufw, iscsid, multipathd, resolved and Docker: their upgrades and restarts disturb no pod",
    ),
    full(
        "debian_cargo_install",
        debian::cargo_install,
        "`cargo install --git` of the last commit, then `quelea up` on a Debian 13 server, runs an app",
    ),
    benchmark(
        "debian_wireguard",
        debian::wireguard,
        "CPU cost of the overlay, of kernel WireGuard and of plain routing between the same two servers",
    ),
    endurance(
        "debian_chaos",
        debian::chaos,
        "web, cache, database and cron under load and seeded faults: no write or request is lost",
    ),
    full(
        "arm64_mixed_flock",
        arm64::mixed::flock,
        "one arm64 and two x86-64 machines: PXE, a build for both, traffic, a volume, an upgrade, failover",
    ),
    full(
        "arm64_escape_suite",
        arm64::escape_suite,
        "the escape suite and the seccomp tests on an arm64 kernel",
    ),
    full(
        "arm64_large_pages",
        arm64::installed::large_pages,
        "UEFI HTTP boot, installation and upgrade of the rack set with pages of 16 KiB",
    ),
    full(
        "arm64_secure_boot",
        arm64::installed::secure_boot,
        "the same by PXE through shim and GRUB, with Microsoft's keys",
    ),
    full(
        "arm64_debian_up",
        debian::mixed,
        "`quelea up` and `node upgrade --all` on an arm64 and an x86-64 Debian server",
    ),
];
