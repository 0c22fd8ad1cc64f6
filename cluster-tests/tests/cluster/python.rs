//! A Python client that uses only a generated client package and libraries from PyPI. It puts and gets a document
//! through gRPC reflection, and runs the example in docs/.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::{granted, request_id},
    cluster::Cluster,
    golden,
};
use rookery_proto::security::v1::{Access, Clearance, GenerateCertificateRequest};
use tokio::process::Command;

/// Returns the cache folder of `./dev`.
pub(crate) fn cache() -> Result<PathBuf> {
    if let Some(cache) = std::env::var_os("ROOKERY_CACHE") {
        return Ok(PathBuf::from(cache));
    }
    let base = match std::env::var_os("XDG_CACHE_HOME") {
        Some(base) => PathBuf::from(base),
        None => PathBuf::from(std::env::var_os("HOME").context("HOME is not set")?).join(".cache"),
    };
    Ok(base.join("rookery"))
}

async fn run(program: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .kill_on_drop(true)
        .output()
        .await
        .with_context(|| format!("running {}", program.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    anyhow::ensure!(
        output.status.success(),
        "{} {} ended with {}\n{stdout}{}",
        program.display(),
        arguments.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(stdout)
}

/// Returns `ROOKERY_PYTHON`, or a Python environment with the packages in requirements.txt. The environment is reused
/// until that file changes.
pub(crate) async fn python() -> Result<PathBuf> {
    if let Some(python) = std::env::var_os("ROOKERY_PYTHON") {
        return Ok(PathBuf::from(python));
    }
    let requirements = golden::path("python/requirements.txt");
    let wanted = std::fs::read_to_string(&requirements)?;
    let folder = cache()?.join("python-client");
    let python = folder.join("bin/python");
    let mark = folder.join("installed.txt");
    if std::fs::read_to_string(&mark).is_ok_and(|installed| installed == wanted) {
        return Ok(python);
    }
    let path = folder.display().to_string();
    run(Path::new("python3"), &["-m", "venv", "--clear", &path])
        .await
        .context("this test needs python3 with venv (Debian: python3-venv)")?;
    let requirements = requirements.display().to_string();
    run(
        &python,
        &["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r", &requirements],
    )
    .await
    .context(
        "this test installs grpcio from PyPI into the cache folder, and PyPI was not reached",
    )?;
    std::fs::write(mark, wanted)?;
    Ok(python)
}

#[tokio::test]
async fn python_programs_work_with_a_generated_package_and_reflection() -> Result<()> {
    let python = python().await?;
    let mut cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    let request = GenerateCertificateRequest {
        name: "python client".into(),
        clearance: Clearance::User.into(),
        grants: granted(&[("sales", Access::ReadWrite)]),
        request_id: request_id(),
        ..Default::default()
    };
    let package = admin.security().generate_certificate(request).await?.into_inner().package;
    let path = cluster.folder().join("python.zip");
    std::fs::write(&path, package)?;
    let script = golden::path("python/put_and_get.py").display().to_string();
    let output = run(&python, &[&script, &path.display().to_string(), "sales"]).await?;
    golden::check("golden/python.txt", &output);
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/example.py");
    let output = run(&python, &[example, &path.display().to_string(), "sales"]).await?;
    golden::check("golden/python_example.txt", &output);
    for node in cluster.everywhere(Some(&cluster.administrator))? {
        let stored = node.get("sales", "python/1").await?;
        anyhow::ensure!(stored == "{\"from\": \"python\", \"text\": \"héron\"}".as_bytes());
    }
    cluster.same_state().await?;
    cluster.finish().await
}

// The Rust example in the README of a package. The test below checks that both are the same.
async fn read_order(folder: &std::path::Path) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let context = rookery_client::Context::load(&folder.join("context.toml"))?;
    let client = rookery_client::Client::new(&context)?;
    Ok(client.get("sales", "orders/1").await?.ok_or("no such order")?.json)
}

#[tokio::test]
async fn every_example_in_the_readme_of_a_package_works() -> Result<()> {
    const ORDER: &str = r#"{"total":12}"#;
    let python = python().await?;
    let cluster = Cluster::start(1).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 1).await?;
    admin.put("sales", "orders/1", ORDER).await?;
    let request = GenerateCertificateRequest {
        name: "ann".into(),
        clearance: Clearance::User.into(),
        grants: granted(&[("sales", Access::Read)]),
        ..Default::default()
    };
    let package = admin.security().generate_certificate(request).await?.into_inner().package;
    let folder = cluster.folder().join("ann");
    zip::ZipArchive::new(std::io::Cursor::new(&package))?.extract(&folder)?;
    std::fs::write(folder.join("ann.zip"), &package)?;
    let rookery = cluster_tests::binary::path()?;
    let programs = format!(
        r#"python() {{ '{}' "$@"; }}; rookery() {{ '{}' "$@"; }}"#,
        python.display(),
        rookery.display()
    );
    let readme = std::fs::read_to_string(folder.join("README.md"))?;
    let mut languages = Vec::new();
    for block in readme.split("```").skip(1).step_by(2) {
        let (language, code) = block.split_once('\n').context("an empty example")?;
        languages.push(language);
        let mut command = Command::new(if language == "sh" { Path::new("sh") } else { &python });
        match language {
            "sh" => command.args(["-ec", &format!("{programs}\n{code}")]),
            "python" => command.args(["-c", code]),
            "rust" if include_str!("python.rs").contains(code) => continue,
            _ => anyhow::bail!("this example is not tested: {block}"),
        };
        command
            .current_dir(&folder)
            .env("ROOKERY_CONFIG", folder.join("store"))
            .env("no_proxy", "*");
        let output = command.kill_on_drop(true).output().await?;
        anyhow::ensure!(output.status.success(), "{code}: {output:?}");
        anyhow::ensure!(
            language == "sh" || output.stdout.trim_ascii() == ORDER.as_bytes(),
            "{output:?}"
        );
    }
    anyhow::ensure!(languages == ["sh", "sh", "sh", "python", "rust"], "{languages:?}");
    let order = read_order(&folder).await.map_err(|error| anyhow::anyhow!("{error}"))?;
    anyhow::ensure!(order == ORDER.as_bytes());
    cluster.finish().await
}
