//! Power and boot device of a `ComputerSystem`, by Redfish (DMTF DSP0266 and DSP0268).

mod service;

use hyper::Method;
use serde_json::{Value, json};

use self::service::{Request, Service};
use crate::error::{BOOT, READ, SWITCH};
use crate::{Access, BootDevice, Error, Options, Power};

const ROOT: &str = "/redfish/v1/";

pub(crate) struct Redfish {
    service: Box<Service>,
    /// The path of the machine's resource.
    system: String,
}

impl Redfish {
    pub(crate) async fn connect(
        host: &str,
        port: u16,
        system: Option<&str>,
        access: &Access,
        options: &Options,
    ) -> Result<(Self, Power), Error> {
        let service = Box::new(Service::new(host, port, access, options)?);
        let system = match system {
            Some(path) => path.to_owned(),
            None => only_system(&service).await?,
        };
        let redfish = Self { service, system };
        let power = redfish.power().await?;
        Ok((redfish, power))
    }

    pub(crate) async fn power(&self) -> Result<Power, Error> {
        let system = self.service.send(&Request::get(READ, &self.system)).await?;
        match system.body["PowerState"].as_str() {
            Some("Off") => Ok(Power::Off),
            Some("On" | "PoweringOn" | "PoweringOff" | "Paused") => Ok(Power::On),
            _ => Err(self.service.invalid("PowerState")),
        }
    }

    pub(crate) async fn switch(&self, power: Power) -> Result<(), Error> {
        let system = self.service.send(&Request::get(SWITCH, &self.system)).await?;
        let target = system.body["Actions"]["#ComputerSystem.Reset"]["target"].as_str();
        let target = target.ok_or_else(|| self.service.invalid("ComputerSystem.Reset"))?;
        let body = json!({ "ResetType": if power == Power::On { "On" } else { "ForceOff" } });
        let request =
            Request { method: Method::POST, body: Some(&body), ..Request::get(SWITCH, target) };
        self.service.send(&request).await.map(drop)
    }

    pub(crate) async fn boot_once(&self, device: BootDevice) -> Result<(), Error> {
        let get = Request::get(BOOT, &self.system);
        let system = self.service.send(&get).await?;
        let body = boot_override(&system.body["Boot"], device);
        let if_match = system.etag.as_deref();
        let patch = Request { method: Method::PATCH, body: Some(&body), if_match, ..get };
        match self.service.send(&patch).await {
            // Some services hand out weak ETags, which never match (RFC 9110, section 13.1.1).
            Err(Error::Refusal { status: 412 | 428, .. }) => {
                self.service.send(&Request { if_match: Some("*"), ..patch }).await.map(drop)
            }
            other => other.map(drop),
        }
    }
}

async fn only_system(service: &Service) -> Result<String, Error> {
    let root = match service.send(&Request::get(READ, ROOT)).await {
        Ok(root) => root.body,
        Err(Error::Refusal { status: 404, .. } | Error::Answer { .. }) => Value::Null,
        Err(error) => return Err(error),
    };
    let Some(collection) = root["Systems"]["@odata.id"].as_str() else {
        return Err(Error::NoRedfish { bmc: service.name() });
    };
    let collection = service.send(&Request::get(READ, collection)).await?.body;
    let members = collection["Members"].as_array().ok_or_else(|| service.invalid("Members"))?;
    match Vec::from_iter(members.iter().filter_map(|it| it["@odata.id"].as_str())).as_slice() {
        [only] => Ok((*only).to_owned()),
        all => {
            let systems = all.iter().map(|path| service.redact(path)).collect();
            Err(Error::Systems { bmc: service.name(), systems })
        }
    }
}

/// The change to a system whose `Boot` is `current`.
fn boot_override(current: &Value, device: BootDevice) -> Value {
    let target = if device == BootDevice::Network { "Pxe" } else { "Hdd" };
    let mut boot =
        json!({ "BootSourceOverrideEnabled": "Once", "BootSourceOverrideTarget": target });
    // The mode is sent only to change it, because some services have it read-only or lack it.
    let modes = current["BootSourceOverrideMode@Redfish.AllowableValues"].as_array();
    if current["BootSourceOverrideMode"] == "Legacy"
        && modes.is_none_or(|modes| modes.iter().any(|mode| mode == "UEFI"))
    {
        boot["BootSourceOverrideMode"] = "UEFI".into();
    }
    json!({ "Boot": boot })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_override_is_for_one_boot_and_names_the_mode_only_to_change_it() {
        let change = |current| boot_override(&current, BootDevice::Network)["Boot"].clone();
        let plain =
            json!({ "BootSourceOverrideEnabled": "Once", "BootSourceOverrideTarget": "Pxe" });
        assert_eq!(change(Value::Null), plain);
        assert_eq!(change(json!({ "BootSourceOverrideMode": "UEFI" })), plain);
        let mut legacy = json!({ "BootSourceOverrideMode": "Legacy" });
        assert_eq!(change(legacy.clone())["BootSourceOverrideMode"], "UEFI");
        legacy["BootSourceOverrideMode@Redfish.AllowableValues"] = json!(["Legacy"]);
        assert_eq!(change(legacy), plain);
    }
}
