//! IPMI, against `ipmi_sim`.

use std::time::Duration;

use bmc::{Access, BootDevice, Error, Password, Power};
use nix::sys::signal::Signal;

use crate::lab::{Lab, PASSWORD, WRONG_PASSWORD, access, run};

const ADDRESS: &str = "ipmi://127.0.0.1";
/// The machine behind the BMC. With the file `stuck` it ignores orders, with `broken` it refuses.
const CHASSIS: &str = r#"#!/bin/sh
case "$1 $2" in
'get power') echo "power:$(cat power)" ;;
'get boot') echo boot:default ;;
set*)
    test ! -e broken || exit 1
    echo "$2 $3" >>orders
    test "$2" != power || test -e stuck || echo "$3" >power
    ;;
esac
"#;

/// Starts the BMC of a machine that is off. `ipmitool` notes its arguments in the file `argv`.
pub(crate) fn start(lab: &mut Lab) {
    skip::unless_installed(&["ipmitool"]);
    let config = format!(
        "name \"test\"\nset_working_mc 0x20\nstartlan 1\naddr 127.0.0.1 623\npriv_limit admin\n\
         guid a123456789abcdefa123456789abcdef\nendlan\nchassis_control \"./chassis\"\n\
         user 2 true \"admin\" \"{PASSWORD}\" operator 10\n"
    );
    lab.write("lan.conf", &config);
    let commands = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\n\
                    mc_enable 0x20\n";
    lab.write("commands", commands);
    lab.write("chassis", CHASSIS);
    lab.write("power", "0\n");
    lab.write("wrapper", "#!/bin/sh\necho \"$*\" >>\"${0%/*}/argv\"\nexec ipmitool \"$@\"\n");
    lab.options.ipmitool = lab.dir.join("wrapper");
    lab.serve("ipmi_sim", "-c lan.conf -f commands -s . -n", "udp", 623);
}

fn lab(test: &str) -> Lab {
    let mut lab = Lab::new(test);
    start(&mut lab);
    lab
}

#[test]
fn a_machine_boots_once_by_uefi_and_is_switched_off() {
    let lab = lab("ipmi-power");
    run(async {
        let (bmc, power) = lab.connect(&access(ADDRESS, None)).await;
        assert_eq!((bmc.protocol(), power), ("ipmi", Power::Off));
        bmc.boot_once(BootDevice::Network).await.unwrap();
        bmc.switch(Power::On).await.unwrap();
        assert_eq!(bmc.power().await.unwrap(), Power::On);
        bmc.switch(Power::On).await.unwrap();
        bmc.switch(Power::Off).await.unwrap();
        bmc.boot_once(BootDevice::Disk).await.unwrap();
    });
    // The simulator calls the disk `default`, and drops the flags of the first byte.
    assert_eq!(lab.read("orders"), "boot pxe\npower 1\npower 0\nboot default\n");
    let argv = lab.read("argv");
    assert!(argv.contains("raw 0x00 0x08 0x05 0xa0 0x04 0 0 0\n"), "{argv}");
    assert!(!argv.contains("h0rse"), "{argv}");
}

#[test]
fn a_bare_host_without_https_gets_ipmi_unless_its_certificate_is_pinned() {
    let lab = lab("ipmi-fallback");
    let pinned = access("127.0.0.1", Some(lab.factory_certificate()));
    assert!(matches!(run(lab.refusal(&pinned)), Error::Connect { .. }));
    assert!(matches!(run(lab.refusal(&access("https://127.0.0.1", None))), Error::Connect { .. }));
    assert_eq!(lab.read("argv"), "");
    assert_eq!(run(lab.connect(&access("127.0.0.1", None))).0.protocol(), "ipmi");
}

#[test]
fn a_wrong_login_is_named_and_tried_once() {
    let lab = lab("ipmi-login");
    let good = access("127.0.0.1", None);
    let password = Access { password: Password::new(WRONG_PASSWORD.into()), ..good.clone() };
    let error = run(lab.refusal(&password)).to_string();
    assert_eq!(error, "127.0.0.1 refuses the login of user admin: wrong `user` or `password`");
    assert_eq!(lab.read("argv").matches("-C 3 ").count(), 1, "{}", lab.read("argv"));
    let user = Access { user: "nobody".into(), ..good.clone() };
    assert!(matches!(run(lab.refusal(&user)), Error::Login { .. }));
    let long = Access { password: Password::new(PASSWORD.repeat(2)), ..good };
    assert!(run(lab.refusal(&long)).to_string().contains("password is longer than 20 bytes"));
}

#[test]
fn a_slow_bmc_is_awaited_and_a_silent_one_is_named() {
    let mut lab = lab("ipmi-slow");
    let access = access(ADDRESS, None);
    assert_eq!(run(lab.connect_slowly(&access, Duration::from_secs(4))).1, Power::Off);
    lab.signal(Signal::SIGSTOP);
    lab.options.timeout = Duration::from_secs(2);
    let error = run(lab.refusal(&access)).to_string();
    assert!(error.ends_with("within 2 s; give a longer --timeout"), "{error}");
}

#[test]
fn a_host_without_a_bmc_and_a_missing_ipmitool_are_named() {
    let mut lab = lab("ipmi-absent");
    lab.options.timeout = Duration::from_secs(30);
    let error = run(lab.refusal(&access("127.0.0.2", None))).to_string();
    assert!(error.starts_with("cannot connect to 127.0.0.2 by HTTPS: "), "{error}");
    assert!(error.contains("; and 127.0.0.2 does not answer IPMI; check "), "{error}");
    lab.options.ipmitool = lab.dir.join("missing");
    let error = run(lab.refusal(&access(ADDRESS, None))).to_string();
    assert!(error.ends_with("install the package ipmitool"), "{error}");
}

#[test]
fn an_order_that_is_refused_or_has_no_effect_fails() {
    let mut lab = lab("ipmi-stuck");
    lab.options.timeout = Duration::from_secs(8);
    run(async {
        let (bmc, _) = lab.connect(&access(ADDRESS, None)).await;
        lab.write("stuck", "");
        let error = bmc.switch(Power::On).await.unwrap_err();
        assert!(matches!(error, Error::Unchanged { wanted: Power::On, .. }), "{error}");
        lab.write("broken", "");
        assert_eq!(
            bmc.switch(Power::On).await.unwrap_err().to_string(),
            "ipmitool cannot switch the power at 127.0.0.1: Set Chassis Power Control to Up/On \
             failed: Unspecified error"
        );
        assert!(matches!(bmc.boot_once(BootDevice::Disk).await, Err(Error::Ipmitool { .. })));
    });
}
