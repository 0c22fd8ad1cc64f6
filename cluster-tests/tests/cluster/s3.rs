//! The S3 client of the nodes, against two independent servers.

use anyhow::{Context as _, Result};
use cluster_tests::s3::Server;
use rookery_outbound::{
    Connector, Error, Policy,
    limits::SMALL_PART_BYTES,
    s3::{Bucket, Listing},
};
use rookery_proto::{
    security::v1::OutboundRule,
    task::v1::{S3Target, TlsSettings, tls_settings::Trust},
};

fn open(server: &Server, target: &S3Target, secret: &str) -> Result<Bucket, Error> {
    let by_name = OutboundRule { destination: "localhost:*".to_owned(), ..server.rule() };
    let policy = Policy::new(vec![server.rule(), by_name], Vec::new());
    Bucket::open(Connector::new(move || Some(policy.clone())), target, secret)
}

async fn read(bucket: &Bucket, name: &str) -> Result<Vec<u8>, Error> {
    let (mut download, mut content) = (bucket.get(name).await?, Vec::new());
    while let Some(chunk) = download.read().await? {
        content.extend_from_slice(&chunk);
    }
    assert_eq!(download.size(), content.len() as u64);
    Ok(content)
}

async fn objects_are_written_listed_read_and_deleted(server: &Server) -> Result<()> {
    let bucket = open(server, &server.target("tenant/a"), &server.secret)?;
    let neighbour = open(server, &server.target("tenant/ab"), &server.secret)?;
    bucket.probe().await?;
    neighbour.put_if_absent("other", b"x".to_vec()).await?;
    bucket.put_if_absent("7/1.json", b"first".to_vec()).await?;
    let second = bucket.put_if_absent("7/1.json", b"second".to_vec()).await;
    assert_eq!(second, Err(Error::AlreadyExists));
    assert_eq!(read(&bucket, "7/1.json").await?, b"first");

    // The period of the content does not divide the size of a part, so a misplaced byte is noticed.
    let large = (0..=250).collect::<Vec<u8>>().repeat(SMALL_PART_BYTES / 251 + 100);
    let mut upload = bucket.upload("7/large.rkb")?;
    for chunk in large.chunks(1_000_003) {
        upload.write(chunk).await?;
    }
    assert_eq!(read(&bucket, "7/large.rkb").await, Err(Error::NotFound));
    upload.finish().await?;
    assert!(read(&bucket, "7/large.rkb").await? == large, "the content differs");

    let mut small = bucket.upload("7/chain/small.rkb")?;
    small.write(b"small").await?;
    small.finish().await?;
    assert_eq!(read(&bucket, "7/chain/small.rkb").await?, b"small");
    let mut aborted = bucket.upload("7/aborted.rkb")?;
    aborted.write(&large).await?;
    aborted.abort().await?;

    let objects = vec![("1.json".to_owned(), 5), ("large.rkb".to_owned(), large.len() as u64)];
    assert_eq!(bucket.list("7").await?, Listing { objects, folders: vec!["chain".to_owned()] });
    assert_eq!(
        bucket.list("").await?,
        Listing { objects: Vec::new(), folders: vec!["7".to_owned()] }
    );
    assert_eq!(bucket.list("missing").await?, Listing::default());
    let whole = open(server, &server.target(""), &server.secret)?;
    assert_eq!(whole.list("").await?.folders, ["tenant"]);
    for _ in 0..2 {
        bucket.delete("7/1.json").await?;
    }
    assert_eq!(read(&bucket, "7/1.json").await, Err(Error::NotFound));
    Ok(())
}

async fn wrong_logins_and_missing_buckets_are_refused(server: &Server) -> Result<()> {
    let target = server.target("refused");
    let stranger = S3Target { access_key_id: "STRANGER".to_owned(), ..target.clone() };
    let missing = S3Target { bucket: "missing".to_owned(), ..target.clone() };
    let secret = server.secret.as_str();
    for (target, secret) in [(&target, "wrong"), (&stranger, secret), (&missing, secret)] {
        assert_eq!(open(server, target, secret)?.probe().await, Err(Error::Refused), "{target:?}");
    }
    let written = open(server, &target, "wrong")?.put_if_absent("a", b"x".to_vec()).await;
    assert_eq!(written, Err(Error::Refused));
    assert_eq!(open(server, &target, secret)?.list("").await?, Listing::default());
    Ok(())
}

#[tokio::test]
async fn bucket_works_with_s3s() -> Result<()> {
    let server = Server::s3s().await?;
    objects_are_written_listed_read_and_deleted(&server).await?;
    wrong_logins_and_missing_buckets_are_refused(&server).await?;

    let files = server.files().context("the folder of the bucket")?;
    for entry in std::fs::read_dir(files.join(".."))? {
        let name = entry?.file_name();
        assert!(!name.to_string_lossy().contains(".part-"), "{name:?} was left behind");
    }
    std::fs::create_dir(files.join("many"))?;
    for number in 0..1_001 {
        std::fs::write(files.join(format!("many/{number}")), "")?;
    }
    let listing = open(&server, &server.target(""), &server.secret)?.list("many").await?;
    assert_eq!(listing.objects.len(), 1_001);
    Ok(())
}

#[tokio::test]
async fn bucket_works_with_moto() -> Result<()> {
    let server = Server::moto(&super::python::python().await?).await?;
    objects_are_written_listed_read_and_deleted(&server).await?;
    wrong_logins_and_missing_buckets_are_refused(&server).await
}

#[tokio::test]
async fn server_must_match_the_ca_or_the_pin() -> Result<()> {
    let (server, other) = (Server::s3s().await?, Server::s3s().await?);
    let (address, name) =
        (server.address.to_string(), format!("localhost:{}", server.address.port()));
    let ca = |server: &Server| Trust::Ca(server.ca.clone().into_bytes());
    for (address, trust, expected) in [
        (&address, ca(&server), Ok(())),
        (&name, Trust::Pin(server.thumbprint.clone()), Ok(())),
        (&name, ca(&server), Err(Error::Unreachable)),
        (&address, ca(&other), Err(Error::Unreachable)),
        (&address, Trust::Pin(other.thumbprint.clone()), Err(Error::Unreachable)),
        (&address, Trust::PublicRoots(true), Err(Error::Unreachable)),
    ] {
        let tls = Some(TlsSettings { trust: Some(trust) });
        let target = S3Target { address: address.clone(), tls, ..server.target("") };
        assert_eq!(
            open(&server, &target, &server.secret)?.delete("a").await,
            expected,
            "{target:?}"
        );
    }
    Ok(())
}
