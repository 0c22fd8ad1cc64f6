//! Checks the names for which a node orders certificates from an ACME authority.

use super::{Config, host_and_port};
use crate::{destination::Host, limits};

/// Checks the names of an ACME order: DNS names in lower case, each with an optional wildcard as its first label.
///
/// # Errors
/// Returns a description to print after the name of the list.
pub fn check_acme_names(names: &[String]) -> Result<(), String> {
    if names.len() > limits::ACME_NAMES_MAX {
        return Err(format!("has more than {} entries", limits::ACME_NAMES_MAX));
    }
    for (place, name) in names.iter().enumerate() {
        let plain = name.strip_prefix("*.").unwrap_or(name);
        let is_name = matches!(plain.parse::<Host>(), Ok(Host::Name(parsed)) if parsed == plain);
        if !is_name || plain.contains('_') || names[..place].contains(name) {
            return Err(format!("has an invalid or repeated name at position {}", place + 1));
        }
    }
    Ok(())
}

impl Config {
    pub(super) fn acme_problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        const KEY: &str = "tls.acme_names";
        let (names, command) = (&self.tls.acme_names, &self.tls.acme_dns_exec);
        if command.as_ref().is_some_and(|words| words.first().is_none_or(String::is_empty)) {
            let advice = "specify a command, such as [\"/path/to/command\"]";
            refuse("tls.acme_dns_exec", "is empty".into(), advice);
        }
        if let Err(why) = check_acme_names(names) {
            refuse(KEY, why, "use DNS names in lower case, such as [\"n1.example.com\"]");
        }
        if command.is_none() && names.iter().any(|name| name.starts_with("*.")) {
            let problem = "has a wildcard name, which needs the challenge dns-01".into();
            refuse(KEY, problem, "set tls.acme_dns_exec, or remove the name");
        }
        if let Ok((host, _)) = host_and_port(&self.advertise.client)
            && !names.is_empty()
            && !names.iter().any(|name| covers(name, host))
        {
            let problem =
                "lacks the host of advertise.client, so clients would refuse the certificate";
            refuse(KEY, problem.into(), "add that name, or advertise one of these names");
        }
    }
}

fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(parent) => host.split_once('.').is_some_and(|it| it.1.eq_ignore_ascii_case(parent)),
        None => host.eq_ignore_ascii_case(name),
    }
}
