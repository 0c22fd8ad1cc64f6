//! Calls every command once. No command may panic, and each one must return the exit code in its row.

use std::{os::unix::process::ExitStatusExt as _, path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result};
use cluster_tests::{binary, cluster::Cluster};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{desk, shell, shell_command};

/// Maximum time until a long-running command prints its first line.
const OUTPUT_LIMIT: Duration = Duration::from_secs(60);

/// Each row has the expected exit code, followed by the command. `$NODE` is the first node's folder. A `-` marks
/// long-running commands, which must print a line and are then stopped.
const ROWS: &str = r#"
0 rookery context import admin.zip
0 rookery context list
0 rookery context show admin
0 rookery context use admin
0 rookery context update
0 rookery whoami
0 rookery completion bash
0 rookery init --out pki --nodes n1=n1.example:7443:7444
2 rookery start --config nowhere.toml
0 rookery config check --config $NODE/rookery.toml
0 rookery config show --config $NODE/rookery.toml --origin
0 rookery health --config $NODE/rookery.toml
6 rookery bootstrap --generate-admin root --out root.zip --config $NODE/rookery.toml
6 rookery cluster bootstrap --admin-certificate pki/admin/admin.crt --config $NODE/rookery.toml
2 rookery join localhost:1 TOKEN --config $NODE/rookery.toml
0 rookery cluster status
0 rookery cluster nodes
0 rookery cluster join-token create
0 rookery cluster join-token list
0 rookery cluster join-token revoke $(rookery cluster join-token list -o name | head -n 1)
0 rookery cluster outbound allow a.example:443
0 rookery cluster outbound list
0 rookery cluster outbound remove a.example:443
6 rookery cluster remote-build a.example:443
0 rookery cluster demote n3
0 rookery cluster promote n3
0 rookery cluster transfer-leader n2
5 rookery cluster elect n9
0 rookery cluster election-timeout set 1s 2s
0 rookery cluster election-timeout reset
0 rookery cluster election-timeout show
0 rookery cluster observer suspend
0 rookery cluster observer resume
0 rookery cluster observer log
0 rookery cluster snapshot
5 rookery cluster remove n9
0 rookery db create stock
0 rookery db list
0 rookery db show stock
0 rookery db record stock
0 rookery db group show stock
5 rookery db group add stock n9
5 rookery db group remove stock n9 --yes
5 rookery db group promote stock n9
5 rookery db group demote stock n9
0 rookery db group order stock
0 rookery db replicas stock 3
0 rookery doc put stock a '{"n":1}'
0 rookery doc get stock a
0 rookery doc list stock --all -o jsonl > stock.jsonl
0 rookery doc bulk stock --file stock.jsonl
0 rookery doc query stock 'from @all_docs'
2 rookery shell stock
0 rookery index put stock ByN --collection Items --field n
0 rookery index list stock
0 rookery index stop stock
0 rookery index start stock
0 rookery index disable stock ByN --yes
0 rookery index enable stock ByN
0 rookery index reset stock ByN
0 rookery index delete stock ByN --yes
0 rookery revisions set stock --versions 3
0 rookery revisions show stock
0 rookery doc patch stock a '{"n":2}'
0 rookery doc revisions stock a -o name > etags
0 rookery doc diff stock a $(cat etags)
0 rookery doc revert stock a $(tail -n 1 etags)
2 rookery revisions revert stock --to never --yes
0 rookery operation list stock
5 rookery operation show stock 999
5 rookery operation watch stock 999
5 rookery operation cancel stock 999
0 rookery subscription create stock all 'from @all_docs' --from start
0 rookery subscription consume stock all --batches 1
0 rookery subscription update stock all --disable
0 rookery subscription list stock
0 rookery subscription delete stock all --yes
0 rookery db export stock --out stock.rookery
0 rookery db import stock stock.rookery --on-existing skip
5 rookery db import-sql stock --from missing
6 rookery db migrate --from admin.zip
0 rookery revisions delete stock a --yes
0 rookery revisions deleted stock
0 echo '{"op":"delete","id":"b"}' | rookery doc batch stock --file -
0 rookery doc reserve-ids stock items/
- rookery doc watch stock
0 rookery value put stock k 1
0 rookery value get stock k
0 rookery value list stock
0 rookery value delete stock k
0 rookery attachment put stock a stock.jsonl
0 rookery attachment get stock a stock.jsonl --out attached.jsonl
0 rookery attachment delete stock a stock.jsonl
0 rookery counter add stock a views 1
0 rookery counter get stock a
0 rookery counter delete stock a views
0 rookery expiration set stock --off
0 rookery expiration show stock
0 rookery conflict rule stock manual
0 rookery conflict list stock
5 rookery conflict show stock a
5 rookery conflict resolve stock a --keep 1
2 rookery conflict accept-source stock malformed aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
0 echo secret | rookery connstr put stock a --s3 a.example:443/b --public-roots --user u --secret-file - --purpose backup
0 rookery connstr list stock
6 rookery connstr test stock a
0 rookery connstr delete stock a --yes
0 rookery client-config set --db stock --requests-per-unit 30
0 rookery client-config show
0 rookery db settings stock
0 rookery doc delete stock a
0 rookery db stats stock
0 rookery bench stock --count 20 --clients 2
0 rookery db set stock --size-max 1GiB
0 rookery db disable stock
0 rookery db enable stock
0 rookery cert generate dora --clearance user --db stock:r --out dora.zip
0 rookery cert list
0 rookery cert show dora
0 rookery cert inspect pki/admin/admin.crt
0 rookery cert upload pki/admin/admin.crt --name erik --clearance operator
6 rookery cert migrate --ravendb raven.example:8080 --source-plaintext
0 rookery cert clone dora --name fred --out fred.zip
0 rookery cert edit dora --note 'on leave'
0 rookery cert disable dora --yes
0 rookery cert enable dora
0 rookery cert effective dora --database stock
0 rookery cert unused --for 1d
0 rookery cert list-well-known
0 rookery cert notifications
0 rookery cert policy show
0 rookery cert policy set --renewal explicit
0 rookery cert connections
0 rookery cert cut dora --yes
0 rookery cert export-server --out servers.pem
0 rookery cert server show
0 rookery cert server status
2 rookery cert server replace
5 rookery cert server abort
0 rookery cert server reload
6 rookery cert server revoke $(rookery cert server show -o name | head -1 | cut -c -12) --yes
0 rookery cert server acme set https://ca.example/directory --challenge dns-01 --contact ops@example.com --agree-to-terms
0 rookery cert server acme renew n1
0 rookery cert server acme status
0 rookery cert server acme disable
0 rookery cert server ca list
0 rookery cert server ca add pki/ca/ca.crt
0 rookery cert server ca remove $(rookery cert server ca list -o name | tail -1)
0 rookery cert purge --yes
0 rookery second-factor enrol fred
0 rookery second-factor remove fred --yes
0 rookery second-factor status
4 rookery second-factor confirm 123456
4 echo 123456 | rookery second-factor login --code-stdin
4 rookery second-factor logout
0 rookery cert delete dora --yes
0 rookery admin status --config $NODE/rookery.toml
0 rookery admin generate gina --clearance user --out gina.zip --config $NODE/rookery.toml
0 rookery admin delete $(rookery cert list --name erik -o name | cut -c -12) --yes --config $NODE/rookery.toml
0 rookery admin trust pki/admin/admin.crt --name erik --clearance user --config $NODE/rookery.toml
0 rookery audit list --outcome applied
0 rookery audit list --node n1 -o wide | grep -c ' NODE  *RULE '
5 rookery audit list --node n9
0 rookery audit list --request-id 0b5fe7b3-6d3c-4f6e-9c1c-8a7c0d2f5b11
- rookery audit tail --after 1
0 rookery audit verify
0 rookery audit export --out audit.jsonl
0 rookery licence show | grep -c '^rustls '
0 rookery licence activate --holder ACME --valid-until 2099-12-31
0 rookery licence deactivate
0 rookery licence limits --tasks 0
0 rookery licence status
0 rookery metrics
0 rookery snmp oids
0 rookery snmp mib
0 rookery logs tail
0 rookery logs level info --for 1m
- rookery traffic watch
0 rookery debug package --out debug.zip
0 rookery debug process
0 echo 'print(1)' | rookery console run -
0 rookery keys status
0 rookery keys rotate --cluster --node n1
0 rookery recovery-export --out recovery.bin --config $NODE/rookery.toml
0 rookery backup key --out backup.key
0 rookery db create saved
0 rookery backup folders
0 rookery backup schedule saved --name nightly --full '0 0 29 2 *' --to folder:nightly --key-file backup.key
0 rookery backup now saved --schedule nightly
0 rookery backup list --from folder:nightly
0 rookery backup verify --from folder:nightly --database saved --key-file backup.key
6 rookery backup restore --from folder:nightly --database saved --key-file backup.key
0 rookery backup restores
5 rookery backup cancel 999999
0 rookery task list
0 rookery task show saved nightly
0 rookery task disable saved nightly
0 rookery task enable saved nightly
0 rookery task retry saved nightly
0 rookery task take-over saved nightly
5 rookery task put replication saved copy --to absent
5 rookery task put etl saved copy --to absent --collection Orders
5 rookery task test saved absent --script /dev/null
5 rookery task failures saved copy
5 rookery task reset saved copy
5 rookery task delete saved copy --yes
0 rookery backup unschedule saved --name nightly --yes
0 rookery db delete saved --yes
0 rookery backup cluster --out cluster.backup --key-file backup.key
9 rookery recover verify-store --data $NODE/data --master-key $NODE/master.key
9 rookery recover reseal --data $NODE/data --master-key $NODE/master.key --new-master-key $NODE/master.key
9 rookery recover export stock --data $NODE/data --master-key $NODE/master.key --out stopped.jsonl
9 rookery recover new-cluster --data $NODE/data --master-key $NODE/master.key --yes
0 rookery db sample-data stock
0 rookery db compact stock
0 rookery db transactions stock
5 rookery db undelete 999
5 rookery db destroy 999 --yes
5 rookery db forget 999 --yes
0 rookery db delete stock --yes
0 rookery context delete admin --yes
- rookery dev --nodes 1
"#;

/// Runs all commands and returns a description of each problem.
pub(super) async fn check(cluster: &mut Cluster) -> Result<Vec<String>> {
    cluster.expect_in_logs("a recovery export was created");
    let folder = desk(cluster, "commands")?;
    let node = cluster.nodes[0].folder.display().to_string();
    let rows: Vec<(&str, String)> = ROWS
        .lines()
        .filter_map(|row| row.split_once(' '))
        .map(|(code, line)| (code, line.replace("$NODE", &node)))
        .collect();
    let mut problems = Vec::new();
    for command in leaves(&folder).await? {
        let is_of_it = |line: &str| line.split('|').any(|part| is_call(part, &command));
        if !rows.iter().any(|(_, line)| is_of_it(line)) {
            problems.push(format!("`{command}` has no row in {}", file!()));
        }
    }
    for (expected, line) in &rows {
        let output = match *expected {
            "-" => until_output(&folder, line).await?,
            _ => shell(&folder, line).await?,
        };
        let code = if *expected == "-" { 0 } else { expected.parse()? };
        if output.code != code || output.stderr.contains("panicked at") {
            problems.push(format!("`{line}` has to end with {code}: {output:?}"));
        }
    }
    Ok(problems)
}

fn is_call(line: &str, command: &str) -> bool {
    let rest = line.trim_start().strip_prefix(command);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

/// Returns all commands that have no subcommands, according to `--help`.
async fn leaves(folder: &Path) -> Result<Vec<String>> {
    let mut open = vec!["rookery".to_owned()];
    let mut leaves = Vec::new();
    while let Some(command) = open.pop() {
        let help = shell(folder, &format!("{command} -h")).await?;
        anyhow::ensure!(help.code == 0, "`{command} -h`: {help:?}");
        // The program lists its commands under several headings.
        let (start, end) = match command.as_str() {
            "rookery" => ("<COMMAND>\n", "\nOptions:\n"),
            _ => ("\nCommands:\n", "\n\n"),
        };
        let listed = help.stdout.split(start).nth(1).and_then(|rest| rest.split(end).next());
        let names: Vec<&str> = listed
            .unwrap_or_default()
            .lines()
            .filter(|line| line.starts_with("  ") && !line.starts_with("   "))
            .filter_map(|line| line.split_whitespace().next())
            .filter(|name| *name != "help")
            .collect();
        if names.is_empty() {
            leaves.push(command);
        } else {
            open.extend(names.iter().map(|name| format!("{command} {name}")));
        }
    }
    anyhow::ensure!(leaves.len() > 70, "only {leaves:?} were found");
    Ok(leaves)
}

/// Runs a command until it has printed a line, and stops it with SIGTERM.
pub(super) async fn until_output(folder: &Path, line: &str) -> Result<binary::Output> {
    let arguments = line.strip_prefix("rookery").context("a command of the program")?;
    // Replace the shell with the program, so that the program receives the signal.
    let line = format!("exec '{}'{arguments}", binary::path()?.display());
    let mut command = shell_command(folder, &line)?;
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("its output")?).lines();
    let printed = tokio::time::timeout(OUTPUT_LIMIT, lines.next_line());
    let stdout = printed.await.with_context(|| format!("{line} printed nothing"))??;
    let pid = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) {
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
    }
    let ended = tokio::time::timeout(OUTPUT_LIMIT, child.wait_with_output());
    let ended = ended.await.with_context(|| format!("{line} did not stop"))??;
    let stopped = ended.status.signal() == Some(rustix::process::Signal::TERM.as_raw());
    Ok(binary::Output {
        code: if stopped && stdout.is_some() { 0 } else { ended.status.code().unwrap_or(-1) },
        stdout: stdout.unwrap_or_default(),
        stderr: String::from_utf8_lossy(&ended.stderr).into_owned(),
    })
}
