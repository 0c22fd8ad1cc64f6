//! The settings of the SNMP subagent.

use std::{os::unix::net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::limits;

/// Section `[snmp]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Snmp {
    /// The AgentX socket of `snmpd`, such as `/var/agentx/master`. SNMP is off without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agentx: Option<PathBuf>,
    /// The OID below which the node's values appear. It must be below `1.3.6.1`.
    pub root: String,
    /// Whether the names of databases are sent.
    pub names: bool,
}

impl Default for Snmp {
    fn default() -> Self {
        // Net-SNMP reserves this branch for experiments.
        Self { agentx: None, root: "1.3.6.1.4.1.8072.9999.9999".to_owned(), names: false }
    }
}

impl Snmp {
    /// Returns the numbers of the root. `None` is possible only before validation.
    #[must_use]
    pub fn root_arcs(&self) -> Option<Vec<u32>> {
        let text = self.root.strip_prefix('.').unwrap_or(&self.root);
        let arcs: Vec<u32> = text.split('.').map(|arc| arc.parse().ok()).collect::<Option<_>>()?;
        (text.starts_with("1.3.6.1.") && arcs.len() <= limits::SNMP_ROOT_ARCS_MAX).then_some(arcs)
    }

    pub(super) fn problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        if self.root_arcs().is_none() {
            let most = limits::SNMP_ROOT_ARCS_MAX;
            let problem = format!("is not an OID below 1.3.6.1 with at most {most} numbers");
            refuse("snmp.root", problem, "use an OID such as \"1.3.6.1.4.1.8072.9999.9999\"");
        }
        if let Some(path) = &self.agentx
            && (path.as_os_str().is_empty() || SocketAddr::from_pathname(path).is_err())
        {
            let advice = "use the agentXSocket of snmpd, such as \"/var/agentx/master\"";
            refuse("snmp.agentx", "is not a valid path for a Unix socket".into(), advice);
        }
    }
}
