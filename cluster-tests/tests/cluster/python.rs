//! Python programs: one that knows the API only through gRPC reflection, and the tests and the guide of the library.
//! Also the examples in the README of a client package.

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
    for node in cluster.everywhere(Some(&cluster.administrator))? {
        let stored = node.get("sales", "python/1").await?;
        anyhow::ensure!(stored == "{\"from\": \"python\", \"text\": \"héron\"}".as_bytes());
    }
    cluster.same_state().await?;
    cluster.finish().await
}

/// Builds and installs a library unless it is up to date. Returns the script that runs its programs.
async fn library(language: &str) -> Result<PathBuf> {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients");
    let script = clients.join(language).join("run");
    run(&script, &["prepare"]).await?;
    Ok(script)
}

#[tokio::test]
async fn python_library_passes_its_tests_and_its_guide() -> Result<()> {
    let script = library("python").await?;
    run(&script, &["unit"]).await?;
    let cluster = Cluster::start(1).await?;
    let package = cluster.package.display().to_string();
    for program in ["guide", "cluster", "cluster-asyncio"] {
        run(&script, &[program, package.as_str()]).await?;
    }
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
    let (python, typescript) = (library("python").await?, library("typescript").await?);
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
    for script in [&python, &typescript] {
        let built = PathBuf::from(run(script, &["package"]).await?.trim());
        std::fs::copy(&built, folder.join(built.file_name().context("no package was built")?))?;
    }
    let rookery = cluster_tests::binary::path()?;
    let programs = format!(
        r#"python() {{ '{}' python "$@"; }}; rookery() {{ '{}' "$@"; }}"#,
        python.display(),
        rookery.display()
    );
    let readme = std::fs::read_to_string(folder.join("README.md"))?;
    let mut languages = Vec::new();
    for block in readme.split("```").skip(1).step_by(2) {
        let (language, code) = block.split_once('\n').context("an empty example")?;
        languages.push(language);
        let (script, expected) = match language {
            "sh" => (code, code.starts_with("curl").then_some(ORDER)),
            "python" => (r#"python -c "$EXAMPLE""#, Some("12")),
            "js" => (r#"node --input-type=module --eval "$EXAMPLE""#, Some("12")),
            "rust" if include_str!("python.rs").contains(code) => continue,
            _ => anyhow::bail!("this example is not tested: {block}"),
        };
        let mut command = Command::new("sh");
        command
            .args(["-ec", &format!("{programs}\n{script}")])
            .current_dir(&folder)
            .env("EXAMPLE", code)
            .env("ROOKERY_CONFIG", folder.join("store"))
            .env("NO_COLOR", "1")
            .env("npm_config_prefer_offline", "true")
            .env("npm_config_audit", "false");
        if code.starts_with("curl") {
            command.env("no_proxy", "*");
        }
        let output = command.kill_on_drop(true).output().await?;
        let is_expected = expected.is_none_or(|it| output.stdout.trim_ascii() == it.as_bytes());
        anyhow::ensure!(output.status.success() && is_expected, "{code}: {output:?}");
    }
    anyhow::ensure!(languages == ["sh", "sh", "sh", "python", "sh", "js", "rust"], "{languages:?}");
    compile_protos(&folder).await?;
    let order = read_order(&folder).await.map_err(|error| anyhow::anyhow!("{error}"))?;
    anyhow::ensure!(order == ORDER.as_bytes());
    cluster.finish().await
}

/// Checks that `proto.zip` in the folder of a package contains every file that its files import.
async fn compile_protos(folder: &Path) -> Result<()> {
    let protos = folder.join("proto");
    let mut archive = zip::ZipArchive::new(std::fs::File::open(folder.join("proto.zip"))?)?;
    archive.extract(&protos)?;
    let include = format!("--proto_path={}", protos.display());
    let output = format!("--python_out={}", protos.display());
    let mut arguments = vec!["-m", "grpc_tools.protoc", include.as_str(), output.as_str()];
    arguments.extend(archive.file_names());
    run(&python().await?, &arguments).await.map(drop)
}
