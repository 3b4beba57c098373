//! The project as a directory with one TOML spec for each service.

use super::{HOST, LOCAL, Project, Service};
use crate::step::RACKS;

impl Project {
    pub(super) fn specs(&self) -> Vec<(String, String)> {
        let services = self.services.iter();
        services.map(|(name, it)| (format!("specs/{name}.toml"), self.spec(name, it))).collect()
    }

    fn spec(&self, name: &str, service: &Service) -> String {
        let mut variables = self.environment(service);
        let mut mounts =
            String::from("{ volume = 'witness', path = '/witness', read_only = true }");
        let mut text = format!("app = 'shop/{name}'\n");
        if self.is_on_racks {
            let spread = "{ by = 'rack', max_skew = 1, mode = 'hard' }";
            text += &format!("replicas = {RACKS}\n[place]\nspread = [{spread}]\n");
        }
        text += "[update]\nwatch = '300ms'\n";
        if let Some(volume) = &service.volume {
            let kind = if volume == LOCAL { "local" } else { "named" };
            text += &format!("[[volume]]\nname = '{volume}'\nkind = '{kind}'\n");
            mounts += &format!(", {{ volume = '{volume}', path = '{}' }}", service.directory);
        } else {
            variables.insert("SETTINGS", self.config.to_string());
        }
        text += "[[volume]]\nname = 'witness'\nkind = 'host'\npath = '${WITNESS}'\n";
        if service.has_route {
            text += &format!("[[publish]]\nhost = '{HOST}'\ntls = 'none'\nto = 8080\n");
        }
        text += &format!("[[container]]\nname = 'main'\nimage = '{}'\n", self.image(name));
        text += "args = ['/workload', 'serve']\ninit = true\nprofile = 'compat'\n";
        text += &format!("mounts = [{mounts}]\n[container.env]\n");
        text.extend(variables.iter().map(|(name, value)| format!("{name} = '{value}'\n")));
        text
    }
}
