//! Redfish, against `sushy-emulator --fake`.

use std::time::Duration;

use bmc::{Access, BootDevice, Error, Fingerprint, Password, Power};
use nix::sys::signal::Signal;

use crate::ipmi;
use crate::lab::{Lab, PASSWORD, WRONG_PASSWORD, access, run};

const LOG: &str = "sushy-emulator.log";
/// The bcrypt hash of [`PASSWORD`], at the lowest cost.
const HASH: &str = "$2b$04$nyo7yqngahyOzOkFmPB97ewptCdEaj0.AEomD.6I.v.rpW9soXqeC";

fn system(number: usize) -> String {
    format!("/redfish/v1/Systems/00000000-0000-0000-0000-00000000000{number}")
}

/// Serves machines that are off and set to a legacy boot, with `cert.pem`.
fn start(lab: &mut Lab, machines: usize) {
    let config = format!(
        "SUSHY_EMULATOR_AUTH_FILE = 'users'\n\
         SUSHY_EMULATOR_FAKE_SYSTEMS = [dict(uuid=f'00000000-0000-0000-0000-00000000000{{n}}', \
         name=f'n{{n}}', power_state='Off', boot_mode='Legacy', nics=[]) for n in range({machines})]"
    );
    lab.write("config.py", &config);
    lab.write("users", &format!("admin:{HASH}\n"));
    let args = "--fake --config config.py -i 127.0.0.1 -p 443 --ssl-certificate cert.pem \
                --ssl-key key.pem";
    lab.serve("sushy-emulator", args, "tcp", 443);
}

fn lab(test: &str, machines: usize) -> (Lab, Access) {
    let mut lab = Lab::new(test);
    let fingerprint = lab.factory_certificate();
    start(&mut lab, machines);
    (lab, access("127.0.0.1", Some(fingerprint)))
}

/// A machine's power, boot device and boot mode, as another client sees them.
fn state(lab: &Lab, number: usize) -> String {
    skip::unless_installed(&["curl"]);
    let url = format!("https://127.0.0.1{}", system(number));
    let text = lab.sh(&format!("curl -fsSk --noproxy '*' -u 'admin:{PASSWORD}' {url}"));
    let system: serde_json::Value = serde_json::from_str(&text).unwrap();
    let boot = &system["Boot"];
    [&system["PowerState"], &boot["BootSourceOverrideTarget"], &boot["BootSourceOverrideMode"]]
        .map(|value| value.as_str().unwrap())
        .join(" ")
}

#[test]
fn a_machine_boots_by_uefi_and_is_switched_off() {
    let (lab, access) = lab("redfish-power", 1);
    run(async {
        let (bmc, power) = lab.connect(&access).await;
        assert_eq!((bmc.protocol(), power), ("redfish", Power::Off));
        bmc.boot_once(BootDevice::Network).await.unwrap();
        // The emulator takes up to 11 s for each change.
        bmc.switch(Power::On).await.unwrap();
        assert_eq!(state(&lab, 0), "On Pxe UEFI");
        bmc.switch(Power::Off).await.unwrap();
        bmc.boot_once(BootDevice::Disk).await.unwrap();
        assert_eq!(state(&lab, 0), "Off Hdd UEFI");
    });
}

#[test]
fn an_unknown_or_changed_certificate_gets_no_request_and_no_ipmi() {
    let (mut lab, good) = lab("redfish-certificate", 1);
    ipmi::start(&mut lab);
    let own = good.fingerprint.unwrap();
    let error = run(lab.refusal(&Access { fingerprint: None, ..good.clone() }));
    assert!(matches!(error, Error::UnknownCertificate { .. }), "{error}");
    assert!(error.to_string().contains(&format!("add fingerprint = \"{own}\"")), "{error}");
    let other = Access { fingerprint: Fingerprint::parse(&"0".repeat(64)), ..good.clone() };
    let error = run(lab.refusal(&other));
    assert!(matches!(error, Error::ChangedCertificate { found, .. } if found == own), "{error}");
    assert!(!lab.read(LOG).contains("GET /redfish"), "{}", lab.read(LOG));
    run(lab.connect(&good));
    assert!(lab.read(LOG).contains("GET /redfish"), "{}", lab.read(LOG));
    assert_eq!(lab.read("argv"), "");
}

#[test]
fn a_certificate_of_a_trusted_ca_needs_no_pin_but_the_right_name() {
    let mut lab = Lab::new("redfish-ca");
    lab.sh("new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
            $new -subj /CN=ca -keyout ca.key -out ca.pem
            $new -subj /CN=bmc -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key \
                -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1");
    start(&mut lab, 1);
    let by_address = access("127.0.0.1", None);
    assert!(matches!(run(lab.refusal(&by_address)), Error::UnknownCertificate { .. }));
    lab.options.trust_store = vec![lab.dir.join("ca.pem")];
    assert_eq!(run(lab.connect(&by_address)).0.protocol(), "redfish");
    let by_name = access("localhost", None);
    assert!(matches!(run(lab.refusal(&by_name)), Error::UnknownCertificate { .. }));
}

#[test]
fn a_wrong_password_is_named_and_tried_once() {
    let (mut lab, good) = lab("redfish-login", 1);
    ipmi::start(&mut lab);
    let wrong = Access { password: Password::new(WRONG_PASSWORD.into()), ..good };
    let error = run(lab.refusal(&wrong)).to_string();
    assert_eq!(error, "127.0.0.1 refuses the login of user admin: wrong `user` or `password`");
    assert_eq!(lab.read(LOG).matches("\" 401 ").count(), 1, "{}", lab.read(LOG));
    assert_eq!(lab.read("argv"), "");
}

#[test]
fn a_slow_bmc_is_awaited_and_a_silent_one_is_named() {
    let (mut lab, access) = lab("redfish-slow", 1);
    // This is longer than the wait for a connection.
    assert_eq!(run(lab.connect_slowly(&access, Duration::from_secs(11))).1, Power::Off);
    lab.signal(Signal::SIGSTOP);
    lab.options.timeout = Duration::from_secs(2);
    assert_eq!(
        run(lab.refusal(&access)).to_string(),
        "127.0.0.1 has not answered a request to read the power state within 2 s; give a longer \
         --timeout"
    );
}

#[test]
fn of_several_systems_only_the_named_one_is_changed() {
    let (lab, bare) = lab("redfish-systems", 2);
    let error = run(lab.refusal(&bare)).to_string();
    assert!(error.contains(&system(0)) && error.contains(&system(1)), "{error}");
    let named = |number| access(&format!("https://127.0.0.1{}", system(number)), bare.fingerprint);
    run(async { lab.connect(&named(1)).await.0.boot_once(BootDevice::Network).await.unwrap() });
    assert_eq!([state(&lab, 0), state(&lab, 1)], ["Off Hdd Legacy", "Off Pxe UEFI"]);
    assert!(matches!(run(lab.refusal(&named(2))), Error::Refusal { status: 404, .. }));
}
