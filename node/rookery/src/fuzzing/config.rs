//! Fuzzes the configuration file, its overrides and the formation file.

use std::path::Path;

use rookery_base::{
    config::{self, Formation, Overrides},
    fuzzing::Input,
    names::Thumbprint,
};

/// Checks that an accepted configuration survives a write/parse round trip, and that errors have a bounded length. The
/// first byte selects the kind of text: the file, a formation, or variables and flags on top of a valid file.
pub(super) fn config(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let kind = input.byte();
    let Ok(text) = std::str::from_utf8(input.rest()) else { return false };
    let path = Path::new("/etc/rookery/rookery.toml");
    match kind % 3 {
        0 => check_config(text, path, &Overrides::default()),
        1 => match Formation::parse(text, Path::new("/nowhere")) {
            Ok(formation) => {
                let again = Formation::parse(&formation.to_toml(), Path::new("/nowhere"));
                assert_eq!(again.as_ref(), Ok(&formation), "the formation does not round-trip");
                true
            }
            Err(why) => {
                assert!(why.len() < 8 * text.len() + 64 * 1024);
                false
            }
        },
        _ => {
            let set = text.lines().map(str::to_owned).collect();
            let env = text.lines().filter_map(|line| line.split_once('='));
            let env = env.map(|(name, value)| (format!("ROOKERY_{name}"), value.to_owned()));
            check_config(FILE, path, &Overrides { env: env.collect(), set })
        }
    }
}

fn check_config(text: &str, path: &Path, overrides: &Overrides) -> bool {
    match config::parse(text, path, overrides) {
        Ok(loaded) => {
            let written = toml::to_string(&loaded.config).unwrap();
            let again = config::parse(&written, path, &Overrides::default()).unwrap();
            assert_eq!(again.config, loaded.config, "the configuration does not round-trip");
            assert!(!loaded.values().is_empty());
            true
        }
        Err(error) => {
            assert!(error.to_string().len() < 8 * text.len() + 64 * 1024);
            false
        }
    }
}

const FILE: &str = "\
[node]
name = \"n1\"
data = \"data\"
[listen]
client = \"0.0.0.0:7443\"
[advertise]
client = \"n1.example:7443\"
peer = \"n1.example:7444\"
[tls]
certificate = \"n1.crt\"
key = \"n1.key\"
[encryption]
master_key_file = \"master.key\"
[peers.2]
dial = \"127.0.0.1:21012\"
[raft]
heartbeat_ms = 100
";

pub(super) fn config_seeds() -> Vec<Vec<u8>> {
    let mut text = String::new();
    for name in ["n1", "n2"] {
        let der = rookery_pki::fuzzing::certificate(name);
        let pem = rookery_pki::certificates::certificate_pem(&der);
        let thumbprint = Thumbprint::of(&der);
        text += &format!(
            "[[nodes]]\nname = \"{name}\"\nclient_address = \"{name}.example:7443\"\npeer_address = \
             \"{name}.example:7444\"\nthumbprint = \"{thumbprint}\"\ncertificate = '''\n{pem}'''\n"
        );
    }
    let formation = format!("cluster_id = \"0f0e0d0c-0b0a-4908-8706-050403020100\"\n{text}");
    let variables = "node.name=n1\nNODE__NAME=n1\nlisten.client=127.0.0.1:0\nraft.x=1";
    let set = "node.name=n2";
    [(0_u8, FILE), (1, formation.as_str()), (2, variables), (2, set), (0, "[node]\nname = 1")]
        .map(|(kind, text)| [&[kind], text.as_bytes()].concat())
        .to_vec()
}
