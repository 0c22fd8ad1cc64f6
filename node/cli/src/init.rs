//! `rookery init`: creates keys, certificates and configuration for a new cluster or an additional node.
//!
//! ```text
//! out/ca/         ca.crt ca.key                    keep ca.key away from the nodes
//! out/<node>/     rookery.toml node.crt node.key ca.crt master.key cluster.toml      one folder per node
//! out/admin/      context.toml admin.crt admin.key admin.pfx ca.crt admin.zip        the first Cluster Admin
//! ```
//!
//! `admin.zip` is written last. If it exists, everything else does too, and `--if-missing` does nothing.

pub(super) mod backup;
pub(super) mod pki;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

use clap::Args;
use rookery_base::{
    config::{Administrator, Formation, Member, host_and_port},
    limits,
    names::{CertificateName, NodeName, Thumbprint},
};

use super::{
    Column, CommandError, Result, Row, Session,
    contexts::{private_folder, write_private},
    output::column,
};
use backup::Backup;
use pki::Credential;

/// Default port of the ops listener.
const OPS_PORT: u16 = 7445;

/// Arguments for `rookery init`.
#[derive(Debug, Args)]
pub(super) struct Init {
    /// Nodes in the new cluster: NAME=HOST:CLIENTPORT:PEERPORT[:OPSPORT], comma-separated
    #[arg(long, value_delimiter = ',', value_name = "NAME=HOST:PORT:PORT", value_parser = short_node)]
    nodes: Vec<NewNode>,
    /// Define one node with separate addresses: NAME=CLIENT,PEER[,OPS], each as host:port; repeatable
    #[arg(long, value_name = "NAME=HOST:PORT,HOST:PORT", value_parser = long_node)]
    node: Vec<NewNode>,
    /// Name of an additional node for an existing cluster
    #[arg(long, conflicts_with_all = ["nodes", "node"], requires_all = ["client", "peer"])]
    name: Option<String>,
    /// Client address (host:port) of the additional node
    #[arg(long, requires = "name")]
    client: Option<String>,
    /// Peer address (host:port) of the additional node
    #[arg(long, requires = "name")]
    peer: Option<String>,
    /// Folder with the cluster's CA. Required for additional nodes: clients trust only this CA
    #[arg(long, value_name = "DIR")]
    ca: Option<PathBuf>,
    /// Output folder
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Name of the first Cluster Admin
    #[arg(long, default_value = "admin")]
    admin: String,
    /// Additional host name or IP address to include in every node certificate; repeatable
    #[arg(long, value_name = "HOST")]
    san: Vec<String>,
    /// IP address to listen on [default: 0.0.0.0; :: for IPv6 addresses; loopback if the node's client and peer hosts
    /// are both localhost]
    #[arg(long)]
    listen: Option<IpAddr>,
    /// Path to each node's data folder, relative to its configuration file
    #[arg(long, default_value = "data")]
    data: PathBuf,
    /// Do nothing if the output folder has already been fully initialized
    #[arg(long)]
    if_missing: bool,
    /// Rebuild a lost cluster from this file of `rookery backup cluster`
    #[arg(long, value_name = "FILE", requires = "key_file", conflicts_with = "name")]
    from_cluster_backup: Option<PathBuf>,
    /// Key of the cluster backup
    #[arg(long, value_name = "FILE", requires = "from_cluster_backup")]
    key_file: Option<PathBuf>,
    /// Rebuild the cluster with a CA that the existing clients do not trust
    #[arg(long, requires = "from_cluster_backup")]
    confirm_untrusted: bool,
}

/// A node to create.
#[derive(Debug, Clone)]
pub(super) struct NewNode {
    pub(super) name: String,
    pub(super) client: String,
    pub(super) peer: String,
    pub(super) ops_port: u16,
}

/// The settings for generating cluster or node files.
pub(super) struct Plan<'a> {
    pub(super) nodes: &'a [NewNode],
    pub(super) out: &'a Path,
    pub(super) admin: &'a str,
    pub(super) ca: Option<&'a Path>,
    pub(super) san: &'a [String],
    /// The IP address to listen on. Defaults to loopback for nodes with loopback addresses, and to all interfaces
    /// otherwise.
    pub(super) listen: Option<IpAddr>,
    pub(super) data: &'a Path,
    /// The backup that a new cluster starts with.
    pub(super) backup: Option<&'a Backup>,
}

const COLUMNS: &[Column] = &[
    column("name"),
    column("client_address"),
    column("peer_address"),
    column("thumbprint"),
    column("folder"),
];

impl Init {
    pub(super) fn run(self, session: &mut Session) -> Result<()> {
        let mut nodes = self.nodes.clone();
        nodes.extend(self.node.iter().cloned());
        let single = self.single()?;
        let all = match &single {
            Some(node) => std::slice::from_ref(node),
            None => nodes.as_slice(),
        };
        if all.is_empty() {
            return Err(CommandError::usage(
                "no nodes specified: use --nodes for a new cluster, or --name for an additional node",
            ));
        }
        let backup = self.backup()?;
        let plan = Plan {
            nodes: all,
            out: &self.out,
            admin: &self.admin,
            ca: self.ca.as_deref(),
            san: &self.san,
            listen: self.listen,
            data: &self.data,
            backup: backup.as_ref(),
        };
        let marker = match &single {
            Some(node) => self.out.join(&node.name).join("rookery.toml"),
            None => plan.package(),
        };
        if self.if_missing && marker.exists() {
            super::message(&format!(
                "Nothing to do: {} is already initialized",
                self.out.display()
            ));
            let rows = plan.nodes.iter().map(|n| plan.written(n)).collect::<Result<Vec<_>>>()?;
            return session.out.list(COLUMNS, "name", &rows);
        }
        if !self.if_missing {
            plan.check_empty(single.is_none())?;
        }
        let rows = if single.is_some() { plan.join_later()? } else { plan.cluster()? };
        session.out.list(COLUMNS, "name", &rows)
    }

    /// Verifies the cluster backup, if one is given, and checks that its clients will trust the new nodes.
    fn backup(&self) -> Result<Option<Backup>> {
        let (Some(file), Some(key_file)) = (&self.from_cluster_backup, &self.key_file) else {
            return Ok(None);
        };
        let backup = Backup::verify(file, key_file)?;
        let ca =
            self.ca.as_ref().map(|folder| pki::certificate(&folder.join("ca.crt"))).transpose()?;
        if !self.confirm_untrusted && !ca.is_some_and(|ca| backup.server_cas.contains(&ca)) {
            return Err(CommandError::usage(
                "the existing clients would refuse the new nodes. Add --ca DIR, the folder with ca.crt and ca.key of \
                 a CA that the old cluster listed. If its key is lost, add --confirm-untrusted",
            ));
        }
        super::message(&backup.description());
        Ok(Some(backup))
    }

    fn single(&self) -> Result<Option<NewNode>> {
        let (Some(name), Some(client), Some(peer)) = (&self.name, &self.client, &self.peer) else {
            return Ok(None);
        };
        // If `init --nodes` has written to this folder before, the cluster's CA is already there.
        if self.ca.is_none() && !self.out.join("ca/ca.key").exists() {
            return Err(CommandError::usage(
                "an additional node needs a certificate signed by the cluster's CA, or clients \
                 will refuse it. Add --ca DIR, the folder containing ca.crt and ca.key (OUT/ca \
                 from `rookery init --nodes`). To create a new cluster, use --nodes instead of \
                 --name",
            ));
        }
        new_node(name, client, peer, OPS_PORT).map(Some).map_err(CommandError::usage)
    }
}

impl Plan<'_> {
    fn package(&self) -> PathBuf {
        self.out.join("admin/admin.zip")
    }

    /// Fails if the command would overwrite existing keys.
    fn check_empty(&self, new_cluster: bool) -> Result<()> {
        let keys = self.nodes.iter().map(|node| self.out.join(&node.name).join("node.key"));
        let package = new_cluster.then(|| self.package());
        match keys.chain(package).find(|path| path.exists()) {
            None => Ok(()),
            Some(path) => Err(CommandError::conflict(format!(
                "{} already exists; choose another --out, or use --if-missing to keep the existing files",
                path.display()
            ))),
        }
    }

    /// Creates the keys, certificates and configuration for a new cluster.
    pub(super) fn cluster(&self) -> Result<Vec<Row>> {
        CertificateName::parse(self.admin).map_err(|e| CommandError::usage(e.to_string()))?;
        if self.nodes.len() > limits::NODES_MAX {
            return Err(CommandError::usage(format!(
                "too many nodes: the limit is {}",
                limits::NODES_MAX
            )));
        }
        let ca = self.authority()?;
        let admin = pki::client(self.admin, &ca)?;
        let mut made = Vec::new();
        for node in self.nodes {
            made.push(pki::node(&node.name, &self.hosts(node), &ca)?);
        }
        let formation = self.formation(&made, &admin);
        let text = formation.to_toml();
        // Report invalid addresses now, not when the node starts.
        Formation::parse(&text, self.out).map_err(CommandError::usage)?;
        for (node, made) in self.nodes.iter().zip(&made) {
            let folder = self.write_node(node, made, &ca, true)?;
            write_private(&folder.join("cluster.toml"), text.as_bytes())?;
            self.backup.map_or(Ok(()), |backup| backup.copy_to(&folder))?;
        }
        self.write_administrator(&admin, &ca, &formation)?;
        self.nodes.iter().map(|node| self.written(node)).collect()
    }

    /// Creates the keys, certificate and configuration for a node that will join an existing cluster.
    fn join_later(&self) -> Result<Vec<Row>> {
        let ca = self.authority()?;
        let mut rows = Vec::new();
        for node in self.nodes {
            let made = pki::node(&node.name, &self.hosts(node), &ca)?;
            self.write_node(node, &made, &ca, false)?;
            rows.push(self.written(node)?);
        }
        Ok(rows)
    }

    /// Returns the CA from `--ca`, or the CA in the output folder. Creates the latter if it is missing.
    fn authority(&self) -> Result<Credential> {
        if let Some(folder) = self.ca {
            return pki::load(&folder.join("ca.crt"), &folder.join("ca.key"));
        }
        let folder = self.out.join("ca");
        let (certificate, key) = (folder.join("ca.crt"), folder.join("ca.key"));
        if certificate.exists() && key.exists() {
            // Reuse the CA from an earlier, possibly interrupted run.
            return pki::load(&certificate, &key);
        }
        let ca = pki::authority()?;
        private_folder(&folder)?;
        write_private(&key, ca.key_pem.expose().as_bytes())?;
        write_private(&certificate, ca.certificate_pem().as_bytes())?;
        Ok(ca)
    }

    /// Returns the subject alternative names for a node certificate: the hosts in the node's addresses, the node name,
    /// the loopback names and any `--san` values.
    fn hosts(&self, node: &NewNode) -> Vec<String> {
        let mut hosts: Vec<String> = [&node.client, &node.peer]
            .into_iter()
            .filter_map(|address| Some(host_and_port(address).ok()?.0.to_owned()))
            .collect();
        hosts.push(node.name.clone());
        hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        hosts.extend(self.san.iter().cloned());
        let mut seen = std::collections::BTreeSet::new();
        hosts.retain(|host| seen.insert(host.to_ascii_lowercase()));
        hosts
    }

    fn formation(&self, made: &[Credential], admin: &Credential) -> Formation {
        let member = |(id, (node, made)): (u64, (&NewNode, &Credential))| Member {
            id,
            name: node.name.clone(),
            client_address: node.client.clone(),
            peer_address: node.peer.clone(),
            thumbprint: Thumbprint::of(&made.der),
            certificate: made.der.clone(),
        };
        Formation {
            cluster_id: uuid::Uuid::now_v7().to_string(),
            backup: self.backup.map(|_| backup::files()),
            nodes: (1..).zip(self.nodes.iter().zip(made)).map(member).collect(),
            administrators: vec![Administrator {
                name: self.admin.to_owned(),
                certificate: admin.der.clone(),
            }],
        }
    }

    fn write_node(
        &self,
        node: &NewNode,
        made: &Credential,
        ca: &Credential,
        forms: bool,
    ) -> Result<PathBuf> {
        let folder = self.out.join(&node.name);
        private_folder(&folder)?;
        write_private(&folder.join("ca.crt"), ca.certificate_pem().as_bytes())?;
        write_private(&folder.join("node.crt"), made.certificate_pem().as_bytes())?;
        write_private(&folder.join("node.key"), made.key_pem.expose().as_bytes())?;
        let master_key = folder.join("master.key");
        // Keep an existing master key, because data may already be encrypted with it.
        if !master_key.exists() {
            let mut key = zeroize::Zeroizing::new([0_u8; 32]);
            getrandom::fill(key.as_mut_slice()).map_err(|e| {
                CommandError::unexpected(format!("cannot generate random bytes: {e}"))
            })?;
            write_private(&master_key, key.as_slice())?;
        }
        write_private(&folder.join("rookery.toml"), self.configuration(node, forms)?.as_bytes())?;
        Ok(folder)
    }

    fn configuration(&self, node: &NewNode, forms: bool) -> Result<String> {
        let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
        let (client, peer) = (host_and_port(&node.client), host_and_port(&node.peer));
        let (client, peer) =
            (client.map_err(CommandError::usage)?, peer.map_err(CommandError::usage)?);
        // In a container, clients reach a node as `localhost`, but its peers use a different name.
        let is_local = loopback(client.0).is_some() && loopback(peer.0).is_some();
        let listen = |(host, port): (&str, u16)| {
            let default = loopback(host).filter(|_| is_local);
            let any: IpAddr = match host.parse::<Ipv6Addr>() {
                Ok(_) => Ipv6Addr::UNSPECIFIED.into(),
                Err(_) => Ipv4Addr::UNSPECIFIED.into(),
            };
            let ip = self.listen.or(default).unwrap_or(any);
            quoted(&SocketAddr::new(ip, port).to_string())
        };
        let mut text = format!(
            "[node]\nname = {}\ndata = {}\n\n[listen]\nclient = {}\npeer = {}\nops = \"127.0.0.1:{}\"\n\n\
             [advertise]\nclient = {}\npeer = {}\n\n[tls]\ncertificate = \"node.crt\"\nkey = \"node.key\"\n\
             ca = \"ca.crt\"\n\n[encryption]\nmaster_key_file = \"master.key\"\n",
            quoted(&node.name),
            quoted(&self.data.to_string_lossy()),
            listen(client),
            listen(peer),
            node.ops_port,
            quoted(&node.client),
            quoted(&node.peer),
        );
        if forms {
            text.push_str("\n[formation]\nfile = \"cluster.toml\"\n");
        }
        Ok(text)
    }

    fn write_administrator(
        &self,
        admin: &Credential,
        ca: &Credential,
        formation: &Formation,
    ) -> Result<()> {
        let nodes = &formation.nodes;
        let addresses: Vec<String> = nodes.iter().map(|n| n.client_address.clone()).collect();
        let thumbprints: Vec<Thumbprint> = nodes.iter().map(|n| n.thumbprint).collect();
        let about = pki::PackageInfo {
            ca_pem: &ca.certificate_pem(),
            addresses: &addresses,
            nodes: &thumbprints,
            cluster_id: &formation.cluster_id,
        };
        let package = pki::package(self.admin, admin, &about)?;
        let folder = self.out.join("admin");
        private_folder(&folder)?;
        for (name, content) in rookery_client::context::package_files(&package.zip)? {
            write_private(&folder.join(name), &content)?;
        }
        // The password goes into a file, because the output may be logged (containers, CI).
        let password = folder.join("password.txt");
        write_private(&password, format!("{}\n", package.password.expose()).as_bytes())?;
        write_private(&self.package(), &package.zip)?;
        super::message(&format!(
            "Saved the first Cluster Admin's package to {} and its PFX password to {}.",
            self.package().display(),
            password.display()
        ));
        Ok(())
    }

    /// Returns the output row for a node whose files have been written.
    fn written(&self, node: &NewNode) -> Result<Row> {
        let folder = self.out.join(&node.name);
        let path = folder.join("node.crt");
        let der = pki::certificate(&path)?;
        Ok(Row::new()
            .with("name", node.name.clone())
            .with("client_address", node.client.clone())
            .with("peer_address", node.peer.clone())
            .with("thumbprint", Thumbprint::of(&der).to_string())
            .with("folder", folder.display().to_string()))
    }
}

/// Returns the loopback IP address for `host`, or `None` if it is not a loopback host.
fn loopback(host: &str) -> Option<IpAddr> {
    if host.eq_ignore_ascii_case("localhost") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    host.parse::<IpAddr>().ok().filter(IpAddr::is_loopback)
}

/// Parses `n1=host:7443:7444` or `n1=host:7443:7444:7445`.
fn short_node(text: &str) -> std::result::Result<NewNode, String> {
    const FORM: &str = "expected NAME=HOST:CLIENTPORT:PEERPORT, such as n1=10.0.0.1:7443:7444";
    let (name, rest) = text.split_once('=').ok_or(FORM)?;
    let (host, ports) = match rest.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        Some((v6, ports)) => (format!("[{v6}]"), ports),
        None => rest.split_once(':').map(|(h, p)| (h.to_owned(), p)).ok_or(FORM)?,
    };
    let ports: Vec<&str> = ports.split(':').collect();
    let (client, peer, ops) = match ports[..] {
        [client, peer] => (client, peer, None),
        [client, peer, ops] => (client, peer, Some(ops)),
        _ => return Err(FORM.to_owned()),
    };
    let ops = ops.map_or(Ok(OPS_PORT), |ops| ops.parse().map_err(|_| FORM.to_owned()))?;
    new_node(name, &format!("{host}:{client}"), &format!("{host}:{peer}"), ops)
}

/// Parses `n1=host:7443,host:7444`, optionally followed by the ops address.
fn long_node(text: &str) -> std::result::Result<NewNode, String> {
    const FORM: &str = "expected NAME=HOST:PORT,HOST:PORT (client address, then peer address)";
    let (name, rest) = text.split_once('=').ok_or(FORM)?;
    let parts: Vec<&str> = rest.split(',').collect();
    let (client, peer, ops) = match parts[..] {
        [client, peer] => (client, peer, OPS_PORT),
        [client, peer, ops] => {
            (client, peer, host_and_port(ops).map_err(|why| format!("the ops address {why}"))?.1)
        }
        _ => return Err(FORM.to_owned()),
    };
    new_node(name, client, peer, ops)
}

fn new_node(
    name: &str,
    client: &str,
    peer: &str,
    ops_port: u16,
) -> std::result::Result<NewNode, String> {
    NodeName::parse(name).map_err(|e| e.to_string())?;
    if matches!(name.to_ascii_lowercase().as_str(), "ca" | "admin") {
        return Err(format!(
            "the node name {name} is reserved: init creates a folder with that name"
        ));
    }
    for (what, address) in [("client", client), ("peer", peer)] {
        host_and_port(address).map_err(|why| format!("the {what} address {address} {why}"))?;
    }
    let [name, client, peer] = [name, client, peer].map(str::to_owned);
    Ok(NewNode { name, client, peer, ops_port })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use rookery_base::config::{self, Overrides};

    use super::*;

    fn plan<'a>(nodes: &'a [NewNode], out: &'a Path) -> Plan<'a> {
        Plan {
            nodes,
            out,
            admin: "admin",
            ca: None,
            san: &[],
            listen: None,
            data: Path::new("data"),
            backup: None,
        }
    }

    #[test]
    fn init_writes_usable_node_configurations_and_admin_context() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("pki");
        let nodes = ["n1=localhost:7101:7201:7301", "n2=localhost:7102:7202", "n3=[::1]:7103:7203"]
            .map(|text| short_node(text).unwrap());
        let rows = plan(&nodes, &out).cluster().unwrap();
        assert_eq!(rows.len(), 3);
        for name in ["n1", "n2", "n3"] {
            let path = out.join(name).join("rookery.toml");
            let config = config::load(&path, &Overrides::default()).unwrap().config;
            config.check_files(&path).unwrap();
            let formation = Formation::load(config.formation.file.as_deref().unwrap()).unwrap();
            assert_eq!(formation.nodes.len(), 3);
            assert_eq!(formation.administrators[0].name, "admin");
            let me = formation.nodes.iter().find(|n| n.name == name).unwrap();
            assert_eq!(me.certificate, pki::certificate(&out.join(name).join("node.crt")).unwrap());
            assert_eq!(std::fs::read(out.join(name).join("master.key")).unwrap().len(), 32);
        }
        let package = std::fs::read(out.join("admin/admin.zip")).unwrap();
        let context = rookery_client::Context::from_package(&package).unwrap();
        assert_eq!(context.addresses, ["localhost:7101", "localhost:7102", "[::1]:7103"]);
        assert_eq!(
            rookery_client::Context::load(&out.join("admin/context.toml")).unwrap().thumbprint(),
            context.thumbprint()
        );
        rookery_client::Client::new(&context).unwrap();
        assert!(plan(&nodes, &out).check_empty(true).is_err());
    }

    #[test]
    fn additional_node_uses_the_existing_ca_and_has_no_formation_file() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path();
        let nodes = [short_node("n1=localhost:7101:7201").unwrap()];
        plan(&nodes, out).cluster().unwrap();
        let later = [new_node("n4", "localhost:7104", "localhost:7204", 7445).unwrap()];
        let ca = out.join("ca");
        let plan = Plan { ca: Some(&ca), ..plan(&later, out) };
        plan.check_empty(false).unwrap();
        plan.join_later().unwrap();
        let path = out.join("n4/rookery.toml");
        let config = config::load(&path, &Overrides::default()).unwrap().config;
        config.check_files(&path).unwrap();
        assert_eq!(config.formation.file, None);
        assert_eq!(
            std::fs::read(out.join("n4/ca.crt")).unwrap(),
            std::fs::read(out.join("n1/ca.crt")).unwrap()
        );
    }

    #[test]
    fn additional_node_requires_the_cluster_ca() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            init: Init,
        }
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().display().to_string();
        let line = ["init", "--name", "n4", "--client", "h:1", "--peer", "h:2", "--out", &out];
        let single = |more: &[&str]| {
            let line = line.iter().chain(more);
            <Line as clap::Parser>::parse_from(line).init.single()
        };
        let refused = single(&[]).err().unwrap();
        assert!(refused.to_string().contains("Add --ca DIR"), "{refused}");
        assert!(single(&["--ca", "elsewhere"]).unwrap().is_some());
        let nodes = [short_node("n1=localhost:7101:7201").unwrap()];
        plan(&nodes, folder.path()).cluster().unwrap();
        assert!(single(&[]).unwrap().is_some());
    }

    #[test]
    fn loopback_nodes_listen_only_on_loopback() {
        let folder = tempfile::tempdir().unwrap();
        let check = |node: &str, listen: Option<IpAddr>, expected: [&str; 2]| {
            let node = long_node(node).unwrap();
            let plan = Plan { listen, ..plan(&[], folder.path()) };
            let text = plan.configuration(&node, true).unwrap();
            let config: toml::Value = toml::from_str(&text).unwrap();
            let found =
                ["client", "peer"].map(|listener| config["listen"][listener].as_str().unwrap());
            assert_eq!(found, expected, "{}", node.client);
        };
        check("n1=127.0.0.1:1,127.0.0.2:2", None, ["127.0.0.1:1", "127.0.0.2:2"]);
        check("n1=localhost:1,localhost:2", None, ["127.0.0.1:1", "127.0.0.1:2"]);
        check("n1=[::1]:1,[::1]:2", None, ["[::1]:1", "[::1]:2"]);
        check("n1=n1.example:1,10.0.0.1:2", None, ["0.0.0.0:1", "0.0.0.0:2"]);
        check("n1=[fd00::5]:1,[fd00::5]:2", None, ["[::]:1", "[::]:2"]);
        check("n1=10.0.0.1:1,[fd00::5]:2", None, ["0.0.0.0:1", "[::]:2"]);
        check("n1=localhost:1,n1:2", None, ["0.0.0.0:1", "0.0.0.0:2"]);
        let all = Some(Ipv4Addr::UNSPECIFIED.into());
        check("n1=127.0.0.1:1,127.0.0.1:2", all, ["0.0.0.0:1", "0.0.0.0:2"]);
    }

    #[test]
    fn nodes_are_parsed_or_refused() {
        let check = |text: &str, expected: Option<(&str, &str)>| {
            let parsed = if text.contains(',') { long_node(text) } else { short_node(text) };
            assert_eq!(
                parsed.ok().map(|n| (n.client, n.peer)),
                expected.map(|(c, p)| (c.to_owned(), p.to_owned())),
                "{text}"
            );
        };
        check("n1=host:1:2", Some(("host:1", "host:2")));
        check("n1=host:1:2:3", Some(("host:1", "host:2")));
        check("n1=[::1]:1:2", Some(("[::1]:1", "[::1]:2")));
        check("n1=a:1,b:2", Some(("a:1", "b:2")));
        check("n1=a:1,b:2,c:3", Some(("a:1", "b:2")));
        for bad in [
            "n1",
            "n1=host",
            "n1=host:1",
            "n1=host:1:x",
            "n 1=host:1:2",
            "ca=h:1:2",
            "admin=h:1:2",
            "n1=:1:2",
            "n1=host:0:2",
            "n1=host:1:2:3:4",
            "n1=a:1,b",
            "n1=a:1,b:2,c:3,d:4",
        ] {
            check(bad, None);
        }
    }
}
