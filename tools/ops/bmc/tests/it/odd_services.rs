//! Redfish, against a mock with redirects, weak ETags and careless messages.

use bmc::{Access, BootDevice, Error, Power};

use crate::ipmi;
use crate::lab::{Lab, access, run};

fn lab(test: &str, habit: &str) -> (Lab, Access) {
    let mut lab = Lab::new(test);
    let fingerprint = lab.factory_certificate();
    lab.write("habit", habit);
    lab.write("service.py", include_str!("odd_service.py"));
    lab.serve("python3", "service.py", "tcp", 443);
    (lab, access("https://127.0.0.1/redfish/v1/Systems/1", Some(fingerprint)))
}

#[test]
fn retries_redirects_and_weak_etags_work_and_a_missing_privilege_is_named() {
    let (lab, access) = lab("odd-habits", "busy once");
    run(async {
        let (bmc, power) = lab.connect(&access).await;
        assert_eq!(power, Power::On, "a machine that is powering off may still run");
        bmc.boot_once(BootDevice::Network).await.unwrap();
        let error = bmc.switch(Power::Off).await.unwrap_err().to_string();
        assert!(error.contains("does not let user admin switch the power"), "{error}");
    });
    let body = r#"{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}"#;
    assert_eq!(lab.read("patches"), format!("W/\"1\" {body}\n* {body}\n"));
}

#[test]
fn the_password_reaches_neither_another_host_nor_an_error() {
    let (lab, access) = lab("odd-leaks", "sends elsewhere");
    let error = run(lab.refusal(&access));
    assert!(matches!(error, Error::Answer { field: "link to its own host", .. }), "{error}");
    lab.write("habit", "quotes the login");
    let error = run(lab.refusal(&access)).to_string();
    assert_eq!(error, "127.0.0.1 refuses to read the power state: *** in Basic *** (HTTP 500)");
}

#[test]
fn a_trusted_web_server_without_redfish_gets_ipmi() {
    let (mut lab, pinned) = lab("odd-fallback", "no redfish");
    ipmi::start(&mut lab);
    assert_eq!(run(lab.connect(&access("127.0.0.1", pinned.fingerprint))).0.protocol(), "ipmi");
}
