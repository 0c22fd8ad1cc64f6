//! A folder in an S3 bucket. All names are relative to the prefix of the target.
//!
//! Names consist of letters, digits, `.`, `-` and `_`, with `/` between folders. The login comes only from the caller:
//! the environment and the metadata service of the machine are never asked.

mod transport;
mod upload;

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use object_store::{
    GetOptions, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore as _},
    path::Path,
};
use rookery_base::destination::{self, Endpoint};
use rookery_proto::task::v1::S3Target;
use tokio::time::Instant;

use self::transport::{Transport, cause, transfer_time};
pub use self::upload::Upload;
use crate::{Client, Connector, Error, client::within, limits};

const MALFORMED_TARGET: Error = Error::Invalid("the S3 target is malformed");
const MALFORMED_NAME: Error = Error::Invalid("the object name is malformed");

/// A folder in a bucket, with its login.
///
/// Each method that sends a request can fail with [`Error::NotAllowed`], [`Error::Unreachable`], [`Error::Refused`], or
/// [`Error::Invalid`] for a malformed name.
#[derive(Debug, Clone)]
pub struct Bucket {
    store: AmazonS3,
    /// Empty, or ends with `/`.
    prefix: String,
}

/// One level of a folder. The names do not contain the folder, and are sorted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The objects, with their sizes in bytes.
    pub objects: Vec<(String, u64)>,
    /// The subfolders that contain an object.
    pub folders: Vec<String>,
}

impl Bucket {
    /// Prepares the access to a target. Checks the outbound rules, but sends nothing.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the target is malformed, or [`Error::NotAllowed`].
    pub fn open(connector: Connector, target: &S3Target, secret: &str) -> Result<Self, Error> {
        let S3Target { address, region, bucket, prefix, access_key_id, tls } = target;
        destination::s3::check(region, bucket, prefix, access_key_id)
            .map_err(|_| MALFORMED_TARGET)?;
        let endpoint = address.parse::<Endpoint>().map_err(|_| MALFORMED_TARGET)?;
        let client = Client::new(connector, tls.as_ref().ok_or(MALFORMED_TARGET)?)?;
        client.connector.check(&endpoint, client.tls.is_none())?;
        // The library signs the host as this parser prints it, and panics if the parser refuses it.
        let url = url::Url::parse(&format!("{}://{endpoint}", client.scheme()));
        let url = url.map_err(|_| MALFORMED_TARGET)?;
        // The number of retries is the only limit, so that a download can still resume after hours.
        let retry = RetryConfig {
            max_retries: limits::RETRIES_MAX,
            retry_timeout: Duration::MAX,
            ..RetryConfig::default()
        };
        let store = AmazonS3Builder::new()
            .with_endpoint(url.as_str())
            .with_region(if region.is_empty() { "us-east-1" } else { region.as_str() })
            .with_bucket_name(bucket.as_str())
            .with_access_key_id(access_key_id.as_str())
            .with_secret_access_key(secret)
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_http_connector(Transport(client))
            .build()
            .map_err(|_| MALFORMED_TARGET)?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Self { store, prefix })
    }

    /// Checks within a few seconds that the login may list the folder.
    ///
    /// # Errors
    /// See [`Bucket`].
    pub async fn probe(&self) -> Result<(), Error> {
        within(2 * limits::PROBE_TIMEOUT, self.page(&self.prefix, 1, None)).await.map(drop)
    }

    /// Starts an upload. The object appears when the upload is finished, and replaces one with the same name.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the name is malformed.
    pub fn upload(&self, name: &str) -> Result<Upload, Error> {
        Ok(Upload::new(self.store.clone(), self.path(name)?))
    }

    /// Stores a small object unless the name exists. After [`Error::Unreachable`], it may or may not be stored.
    ///
    /// # Errors
    /// [`Error::AlreadyExists`], or see [`Bucket`].
    pub async fn put_if_absent(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        let path = self.path(name)?;
        let stored = self.store.put_opts(&path, content.into(), PutMode::Create.into()).await;
        stored.map(drop).map_err(cause)
    }

    /// Starts to read an object.
    ///
    /// # Errors
    /// [`Error::NotFound`], or see [`Bucket`].
    pub async fn get(&self, name: &str) -> Result<Download, Error> {
        let path = self.path(name)?;
        let object = self.store.get_opts(&path, GetOptions::default()).await.map_err(cause)?;
        let size = object.meta.size;
        let (time_left, chunks) = (limits::REQUEST_TIMEOUT, object.into_stream());
        Ok(Download { size, bytes_left: size, time_left, chunks })
    }

    /// Lists one level of a folder. An empty `folder` means the prefix itself. Malformed names are left out.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the folder has more than 100,000 entries, or see [`Bucket`].
    pub async fn list(&self, folder: &str) -> Result<Listing, Error> {
        let prefix = match folder {
            "" => self.prefix.clone(),
            folder => format!("{}/", self.path(folder)?),
        };
        let (mut listing, mut token) = (Listing::default(), None);
        for _ in 0..limits::PAGES_MAX {
            let page = self.page(&prefix, limits::PAGE_ENTRIES_MAX, token.take()).await?;
            listing.add(&prefix, &page);
            token = page.page_token;
            if token.is_none() {
                listing.objects.sort();
                listing.folders.sort();
                return Ok(listing);
            }
        }
        Err(Error::Invalid("the folder at the destination has too many entries"))
    }

    /// Deletes an object. Succeeds if it does not exist.
    ///
    /// # Errors
    /// See [`Bucket`].
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name)?;
        match self.store.delete(&path).await.map_err(cause) {
            Err(Error::NotFound) => Ok(()),
            result => result,
        }
    }

    async fn page(
        &self,
        prefix: &str,
        entries_max: usize,
        page_token: Option<String>,
    ) -> Result<PaginatedListResult, Error> {
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            max_keys: Some(entries_max),
            page_token,
            ..PaginatedListOptions::default()
        };
        let prefix = (!prefix.is_empty()).then_some(prefix);
        let page = self.store.list_paginated(prefix, options).await.map_err(cause)?;
        // The library panics if the token does not fit into a URL.
        let is_bounded =
            page.page_token.as_ref().is_none_or(|it| it.len() <= limits::TOKEN_BYTES_MAX)
                && page.result.objects.len().max(page.result.common_prefixes.len())
                    <= limits::PAGE_ENTRIES_MAX;
        if is_bounded { Ok(page) } else { Err(Error::Unreachable) }
    }

    fn path(&self, name: &str) -> Result<Path, Error> {
        if !destination::s3::is_path(name) {
            return Err(MALFORMED_NAME);
        }
        Path::parse(format!("{}{name}", self.prefix)).map_err(|_| MALFORMED_NAME)
    }
}

impl Listing {
    fn add(&mut self, prefix: &str, page: &PaginatedListResult) {
        let name = |path: &Path| {
            let key: &str = path.as_ref();
            let name = key.strip_prefix(prefix)?;
            (destination::s3::is_path(name) && !name.contains('/')).then(|| name.to_owned())
        };
        let objects = page.result.objects.iter();
        self.objects.extend(objects.filter_map(|it| Some((name(&it.location)?, it.size))));
        self.folders.extend(page.result.common_prefixes.iter().filter_map(name));
    }
}

/// An object that is being read.
pub struct Download {
    size: u64,
    bytes_left: u64,
    /// How long the next read may wait. Waiting uses it up and data restores it, so a trickle runs out of time too.
    time_left: Duration,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
}

impl Download {
    /// Returns the size that the destination announced, in bytes. The chunks never add up to more.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the next chunk, or `None` after the whole object.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the transfer is too slow or does not have the announced size, or see [`Bucket`].
    pub async fn read(&mut self) -> Result<Option<Bytes>, Error> {
        let began = Instant::now();
        let next = tokio::time::timeout(self.time_left, self.chunks.next()).await;
        let Some(chunk) = next.map_err(|_| Error::Unreachable)? else {
            return if self.bytes_left == 0 { Ok(None) } else { Err(Error::Unreachable) };
        };
        let chunk = chunk.map_err(cause)?;
        self.bytes_left =
            self.bytes_left.checked_sub(chunk.len() as u64).ok_or(Error::Unreachable)?;
        let time_left = self.time_left.saturating_sub(began.elapsed()) + transfer_time(chunk.len());
        self.time_left = time_left.min(limits::REQUEST_TIMEOUT);
        Ok(Some(chunk))
    }
}
