//! One example for each command, printed at the end of its help.

/// The examples in command order. A test parses each one and fails if a command has no example.
const EXAMPLES: &[&str] = &[
    "rookery dev --nodes 3",
    "rookery init --out pki --nodes n1=10.0.0.1:7443:7444,n2=10.0.0.2:7443:7444,n3=10.0.0.3:7443:7444",
    "rookery start --config rookery.toml",
    "rookery bootstrap --generate-admin admin --out admin.zip",
    "rookery join n1.example:7443 TOKEN",
    "rookery health --config rookery.toml",
    "rookery config check --config rookery.toml",
    "rookery config show --config rookery.toml --origin",
    "rookery context import alice.zip --use",
    "rookery context list",
    "rookery context use alice",
    "rookery context show alice",
    "rookery context delete alice",
    "rookery whoami -o json",
    "rookery cluster status --watch",
    "rookery cluster nodes -o wide",
    "rookery cluster bootstrap --generate-admin admin --out admin.zip",
    "rookery cluster join-token create --ttl 1h",
    "rookery cluster join-token list",
    "rookery cluster join-token revoke ID",
    "rookery cluster remove n3",
    "rookery cluster promote n3",
    "rookery cluster demote n3",
    "rookery cluster transfer-leader n2 --group sales",
    "rookery cluster snapshot --group sales",
    "rookery cert list --clearance user --expiring 30d",
    "rookery cert show alice",
    "rookery cert generate alice --clearance user --db sales:rw --out alice.zip",
    "rookery cert inspect bob.crt",
    "rookery cert upload bob.crt --name bob --clearance user --db sales:r",
    "rookery cert clone alice --name carol --out carol.zip",
    "rookery cert edit alice --db sales:r,hr:rw",
    "rookery cert disable alice",
    "rookery cert enable alice",
    "rookery cert server show",
    "rookery cert server replace --cert nodes.crt --key nodes.key",
    "rookery cert server status --watch",
    "rookery cert server abort",
    "rookery cert server reload",
    "rookery cert delete alice",
    "rookery cert purge",
    "rookery cert export-server --out servers.pem",
    "rookery cert effective alice --operation put-document --database sales",
    "rookery cert unused --for 90d",
    "rookery cert list-well-known",
    "rookery cert notifications",
    "rookery cert policy show",
    "rookery cert policy set --renewal same-key-same-issuer",
    "rookery cert connections alice",
    "rookery cert cut alice --node n1",
    "rookery admin trust admin.crt --name admin --clearance cluster-admin",
    "rookery admin generate admin --clearance cluster-admin --out admin.zip",
    "rookery admin delete 5f0c1a7be2d9",
    "rookery admin status --config rookery.toml",
    "rookery second-factor enrol",
    "rookery second-factor confirm 123456",
    "rookery second-factor login --duration 8h",
    "rookery second-factor logout",
    "rookery second-factor status",
    "rookery second-factor remove alice",
    "rookery db list",
    "rookery db create sales --replicas 3",
    "rookery db set sales --size-max 50GiB",
    "rookery db settings sales --tombstones-kept 30d",
    "rookery db show sales",
    "rookery db stats sales --collections",
    "rookery db record sales",
    "rookery db delete sales",
    "rookery db enable sales",
    "rookery db disable sales",
    "rookery doc get sales orders/1",
    "rookery doc put sales orders/1 '{\"total\":12.50}' --collection Orders",
    "rookery doc patch sales orders/1 '{\"status\":\"paid\"}'",
    "rookery doc delete sales orders/1",
    "rookery doc list sales --collection Orders --limit 20",
    "rookery doc query sales 'from Orders where ShipTo.Country = $country limit 20' --param country=Brazil",
    "rookery doc bulk sales --file orders.jsonl",
    "rookery doc batch sales --file writes.jsonl",
    "rookery doc reserve-ids sales orders/ --count 100",
    "rookery doc watch sales --collection Orders --from-start --documents",
    "rookery doc revisions sales orders/1",
    "rookery doc diff sales orders/1 7-12-0 7-15-0",
    "rookery doc revert sales orders/1 7-12-0",
    "rookery index put sales Orders/ByCountry --collection Orders --field ShipTo.Country --field OrderedAt",
    "rookery index list sales",
    "rookery index delete sales Orders/ByCountry",
    "rookery index stop sales Orders/ByCountry",
    "rookery index start sales Orders/ByCountry",
    "rookery index disable sales Orders/ByCountry",
    "rookery index enable sales Orders/ByCountry",
    "rookery index reset sales Orders/ByCountry",
    "rookery value put sales locks/report '\"worker-1\"' --new --expires 30s",
    "rookery value get sales locks/report",
    "rookery value delete sales locks/report --etag 7-12-0",
    "rookery value list sales --prefix locks/",
    "rookery counter add sales products/1 views 1",
    "rookery counter get sales products/1 views",
    "rookery counter delete sales products/1 views",
    "rookery revisions set sales --collection Orders --versions 50 --age 90d",
    "rookery revisions show sales",
    "rookery revisions deleted sales",
    "rookery revisions delete sales orders/1",
    "rookery expiration set sales --collection Sessions=30m",
    "rookery expiration show sales",
    "rookery audit list --outcome denied --since 1h",
    "rookery audit tail --operation delete-certificate",
    "rookery audit verify --file audit.jsonl --certs nodes.pem",
    "rookery audit export --out audit.jsonl",
    "rookery metrics --last 10m",
    "rookery keys status --node n1",
    "rookery keys rotate --database sales --all",
    "rookery recovery-export --out recovery.bin",
    "rookery recover verify-store --data data --master-key master.key",
    "rookery recover reseal --data data --master-key master.key --new-master-key new.key",
    "rookery bench sales --op mixed --clients 32 --duration 30s",
    "rookery completion bash",
];

/// Appends each command's example to its help text.
pub(super) fn add(program: clap::Command) -> clap::Command {
    let path = program.get_name().to_owned();
    add_below(program, &path)
}

fn add_below(command: clap::Command, path: &str) -> clap::Command {
    let names: Vec<String> = command.get_subcommands().map(|it| it.get_name().to_owned()).collect();
    let command = match of(path) {
        Some(example) if names.is_empty() => command.after_help(format!("Example: {example}")),
        Some(_) | None => command,
    };
    names.into_iter().fold(command, |command, name| {
        let path = format!("{path} {name}");
        command.mut_subcommand(name, |subcommand| add_below(subcommand, &path))
    })
}

/// Returns the example for a command path, such as `rookery cert show`.
pub(super) fn of(path: &str) -> Option<&'static str> {
    let is_of_it = |example: &&&str| {
        example.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    EXAMPLES.iter().find(is_of_it).copied()
}
