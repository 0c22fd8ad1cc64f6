//! The driver of the Rust client for the conformance suite. `clients/conformance/README.md` describes its protocol.
#![allow(clippy::print_stdout)] // The responses.

use std::{
    collections::BTreeMap,
    io::Cursor,
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use anyhow::{Context as _, Result, bail};
use futures::{StreamExt as _, stream};
use rookery_client::{
    AttachmentError, Changes, Client, Error, Transaction, Worker,
    proto::{
        config::v1 as config,
        database::v1 as database,
        document::v1::{self as document, precondition::Condition},
        security::v1 as security,
    },
    retry::Policy,
};
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};
use sha2::{Digest as _, Sha256};

/// The text of the error with which a transaction fails on purpose.
const APPLICATION: &str = "application";

/// The arguments of all operations.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Request {
    op: String,
    client: String,
    database: String,
    handle: String,
    after: String,
    amount: String,
    attempts: u32,
    attempts_max: Option<u32>,
    batch_size: u32,
    bytes: usize,
    code: String,
    collection: Option<String>,
    content_type: String,
    count: u32,
    etag: Option<String>,
    from_start: bool,
    id: String,
    ids: Vec<String>,
    json: String,
    key: String,
    must_not_exist: bool,
    name: String,
    only_address: Option<String>,
    page_size: Option<u32>,
    parameters: Option<String>,
    patch: String,
    path: PathBuf,
    pause_after: Option<u32>,
    query: String,
    request_id: String,
    requests_per_unit_max: u32,
    round_robin: bool,
    steps: Vec<Request>,
    thumbprint: String,
}

impl Request {
    fn condition(&self) -> Option<Condition> {
        let is_new = self.must_not_exist.then_some(Condition::MustNotExist(true));
        self.etag.clone().map(Condition::Etag).or(is_new)
    }

    fn precondition(&self) -> Option<document::Precondition> {
        self.condition().map(|condition| document::Precondition { condition: Some(condition) })
    }
}

/// The objects that requests refer to by name.
#[derive(Default)]
struct Driver {
    clients: BTreeMap<String, Client>,
    feeds: BTreeMap<String, Changes>,
    /// Each worker with the cursor of its last batch.
    workers: BTreeMap<String, (Worker, String)>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut driver = Driver::default();
    while let Some(line) = read_line().await? {
        match driver.answer(serde_json::from_str(&line)?).await {
            Ok(result) => println!("{}", json!({"ok": result})),
            Err(error) => println!("{}", json!({"error": describe(&error)})),
        }
    }
    Ok(())
}

async fn read_line() -> Result<Option<String>> {
    Ok(tokio::task::spawn_blocking(|| std::io::stdin().lines().next().transpose()).await??)
}

fn describe(error: &anyhow::Error) -> Value {
    let message = format!("{error:#}");
    let error = match (error.downcast_ref::<Error>(), error.downcast_ref::<AttachmentError>()) {
        (Some(error), _) | (_, Some(AttachmentError::Call(error))) => error,
        _ => return json!({"kind": "driver", "message": message}),
    };
    let kind = if message == APPLICATION { APPLICATION } else { error.kind() };
    let Some(failure) = error.failure() else { return json!({"kind": kind, "message": message}) };
    let fields = Vec::from_iter(failure.violations.iter().map(|violation| &violation.field));
    json!({
        "kind": kind,
        "reason": failure.reason,
        "metadata": failure.metadata,
        "fields": fields,
        "has_retry_delay": failure.retry_after.is_some(),
        "message": message,
    })
}

impl Driver {
    async fn answer(&mut self, request: Request) -> Result<Value> {
        if request.op == "connect" {
            self.clients.insert(request.client.clone(), connect(&request)?);
            return Ok(json!({}));
        }
        let client = self.clients.get(&request.client).context("unknown client")?.clone();
        let handle = request.handle.clone();
        match request.op.as_str() {
            "log_in" => {
                self.clients.insert(request.client, client.log_in_with_code(&request.code).await?);
            }
            "watch" => {
                let feed = client.database(&request.database).watch().with_documents();
                let feed = feed.collection(&request.collection.unwrap_or_default());
                let feed = if request.from_start {
                    feed.with_existing()
                } else {
                    feed.after(&request.after)
                };
                self.feeds.insert(handle, feed);
            }
            "next_changes" => {
                let feed = self.feeds.get_mut(&handle).context("unknown feed")?;
                return next_changes(feed, request.count).await;
            }
            "worker" => {
                let worker = client.worker(document::ConsumeOpen {
                    database: request.database,
                    name: request.name,
                    documents_max: request.batch_size,
                    ..Default::default()
                });
                self.workers.insert(handle, (worker, String::new()));
            }
            "next_batch" => {
                let (worker, cursor) = self.workers.get_mut(&handle).context("unknown worker")?;
                let batch = worker.next().await?;
                *cursor = batch.cursor;
                let ids = Vec::from_iter(batch.documents.into_iter().map(|it| it.id));
                return Ok(json!({"ids": ids}));
            }
            "acknowledge" => {
                let (worker, cursor) = self.workers.get_mut(&handle).context("unknown worker")?;
                worker.acknowledge(cursor).await?;
            }
            "close" => {
                self.feeds.remove(&handle);
                if let Some((worker, _)) = self.workers.remove(&handle) {
                    worker.close().await;
                }
            }
            _ => return Box::pin(documents(&client, request)).await,
        }
        Ok(json!({}))
    }
}

fn connect(request: &Request) -> Result<Client> {
    let mut client = Client::connect(&request.path)?;
    if let Some(attempts_max) = request.attempts_max {
        client = client.with_policy(Policy { attempts_max, ..Policy::default() });
    }
    if let Some(address) = &request.only_address {
        client = client.pinned(address);
    }
    Ok(client)
}

async fn next_changes(feed: &mut Changes, count: u32) -> Result<Value> {
    let (mut changes, mut cursor) = (Vec::new(), String::new());
    for _ in 0..count {
        let change = feed.next().await?;
        let kind = change.kind().as_str_name().trim_start_matches("CHANGE_KIND_").to_lowercase();
        let text = change.document.map(|document| String::from_utf8(document.json)).transpose()?;
        changes.push(json!({"kind": kind, "id": change.id, "json": text}));
        cursor = change.cursor;
    }
    Ok(json!({"changes": changes, "cursor": cursor}))
}

fn found(document: Option<document::Document>) -> Value {
    let Some(document) = document else { return json!({"found": false}) };
    json!({
        "found": true,
        "id": document.id,
        "collection": document.collection,
        "etag": document.etag,
        "json": String::from_utf8_lossy(&document.json),
    })
}

async fn documents(client: &Client, request: Request) -> Result<Value> {
    let (database, id) = (request.database.as_str(), request.id.as_str());
    Ok(match request.op.as_str() {
        "put" => {
            let put = document::PutDocumentRequest {
                precondition: request.precondition(),
                database: request.database,
                id: request.id,
                collection: request.collection,
                json: request.json.into_bytes(),
                request_id: request.request_id,
                ..Default::default()
            };
            let response = client.put_document(put).await?;
            json!({"id": response.id, "etag": response.etag})
        }
        "get" => found(client.get(database, id).await?),
        "get_many" => {
            let documents = client.get_many(database, &request.ids).await?;
            json!({"documents": Vec::from_iter(documents.into_iter().map(found))})
        }
        "delete" => {
            let delete = document::DeleteDocumentRequest {
                precondition: request.precondition(),
                database: request.database,
                id: request.id,
                ..Default::default()
            };
            let response = client.delete_document(delete).await?;
            json!({"deleted": response.deleted})
        }
        "merge_patch" => {
            let patch = RawValue::from_string(request.patch)?;
            let response = client.database(database).merge_patch(id, &patch).await?;
            json!({"changed": response.changed})
        }
        "json_patch" => {
            let response = client.json_patch(database, id, request.patch.into_bytes()).await?;
            json!({"changed": response.changed})
        }
        "transaction" => transaction(client, &request).await?,
        "query" => query(client, &request).await?,
        "bulk_insert" => bulk_insert(client, &request).await?,
        "unit_of_work" => {
            let unit = client.unit_of_work();
            for _ in 0..request.count {
                unit.get(database, id).await?;
            }
            json!({})
        }
        _ => Box::pin(counters_and_values(client, request)).await?,
    })
}

async fn transaction(client: &Client, request: &Request) -> Result<Value> {
    let attempts = AtomicU32::new(0);
    let body = async |tx: &mut Transaction| -> Result<Vec<Value>, Error> {
        let attempt = attempts.fetch_add(1, Relaxed);
        let mut reads = Vec::new();
        for step in &request.steps {
            let json = step.json.clone().into_bytes();
            match step.op.as_str() {
                "get" => reads.push(found(tx.get(&step.id).await?)),
                "put" => tx.put(&step.id, json),
                "delete" => tx.delete(&step.id),
                "add_to_counter" => {
                    tx.add_to_counter(&step.id, &step.name, step.amount.parse().unwrap_or(0))?;
                }
                "interfere" if attempt < step.attempts => {
                    client.put(&request.database, &step.id, "", json).await?;
                }
                "interfere" => {}
                _ => return Err(Error::Decode(APPLICATION.to_owned())),
            }
        }
        Ok(reads)
    };
    let reads = client.transaction(&request.database, body).await?;
    Ok(json!({"attempts": attempts.load(Relaxed), "reads": reads}))
}

async fn query(client: &Client, request: &Request) -> Result<Value> {
    let mut query = client.database(&request.database).query(&request.query);
    if let Some(parameters) = &request.parameters {
        query = query.parameters(RawValue::from_string(parameters.clone())?)?;
    }
    if let Some(rows) = request.page_size {
        query = query.page_size(rows);
    }
    let mut rows = Vec::new();
    while let Some(page) = query.next_page().await? {
        rows.extend(page.rows.into_iter().map(|row| found(Some(row))));
    }
    Ok(json!({"rows": rows}))
}

async fn bulk_insert(client: &Client, request: &Request) -> Result<Value> {
    let writes = stream::iter(0..request.count).then(|n| async move {
        if request.pause_after == Some(n) {
            println!("{}", json!({"ok": {"paused": true}}));
            drop(read_line().await);
        }
        let put = document::PutWrite {
            collection: request.collection.clone(),
            json: json!({"n": n}).to_string().into_bytes(),
            ..Default::default()
        };
        let operation = Some(document::write::Operation::Put(put));
        document::Write { id: request.id.clone(), precondition: None, operation }
    });
    let batches = stream::iter(1_u64..).zip(writes.chunks(request.batch_size as usize));
    let (session, existing) = (uuid::Uuid::new_v4(), document::OnExisting::Overwrite);
    let mut insert = client.bulk_insert(&request.database, session, existing, batches);
    let mut written = 0_u32;
    while let Some(response) = insert.next().await? {
        written += response.written;
    }
    Ok(json!({"written": written}))
}

async fn counters_and_values(client: &Client, request: Request) -> Result<Value> {
    let (database, id) = (request.database.as_str(), request.id.as_str());
    Ok(match request.op.as_str() {
        "add_to_counter" => {
            let amount = request.amount.parse()?;
            let value = client.add_to_counter(database, id, &request.name, amount).await?;
            json!({"value": value.to_string()})
        }
        "counters" => {
            let counters = client.counters(database, id).await?.into_iter();
            let counters = BTreeMap::from_iter(counters.map(|(name, n)| (name, n.to_string())));
            json!({"counters": counters})
        }
        "put_value" => {
            let value =
                document::PutValue { json: request.json.clone().into_bytes(), expires_unix_ms: 0 };
            let value =
                client.put_value(database, &request.key, value, request.condition()).await?;
            json!({"etag": value.etag})
        }
        "get_value" => match client.value(database, &request.key).await? {
            Some(value) => {
                let text = String::from_utf8(value.json)?;
                json!({"found": true, "etag": value.etag, "json": text})
            }
            None => json!({"found": false}),
        },
        "delete_value" => {
            let deleted = client.delete_value(database, &request.key, request.condition()).await?;
            json!({"deleted": deleted})
        }
        _ => Box::pin(attachments(client, request)).await?,
    })
}

async fn attachments(client: &Client, request: Request) -> Result<Value> {
    let (database, id, name) = (request.database.clone(), request.id.clone(), request.name.clone());
    Ok(match request.op.as_str() {
        "put_attachment" => {
            let content = Vec::from_iter((0..251_u8).cycle().take(request.bytes));
            let header = document::PutAttachmentRequest {
                database,
                id,
                name,
                content_type: request.content_type,
                ..Default::default()
            };
            let response = client.put_attachment(header, Cursor::new(content)).await?;
            json!({"sha256": response.attachment.unwrap_or_default().sha256})
        }
        "get_attachment" => {
            let read = document::ReadAttachmentRequest { database, id, name, ..Default::default() };
            let mut content = Vec::<u8>::new();
            client.download_attachment(read, &mut content).await?;
            json!({"bytes": content.len(), "sha256": hex::encode(Sha256::digest(&content))})
        }
        "delete_attachment" => {
            let delete =
                document::DeleteAttachmentRequest { database, id, name, ..Default::default() };
            let response = client.delete_attachment(delete).await?;
            json!({"deleted": response.deleted})
        }
        _ => Box::pin(databases(client, request)).await?,
    })
}

async fn databases(client: &Client, request: Request) -> Result<Value> {
    let (database, name) = (request.database.clone(), request.name.clone());
    match request.op.as_str() {
        "create_database" => {
            let create = database::CreateDatabaseRequest { name: database, ..Default::default() };
            client.create_database(create).await?;
        }
        "delete_database" => {
            let delete = database::DeleteDatabaseRequest { name: database, ..Default::default() };
            client.delete_database(delete).await?;
        }
        "list_databases" => {
            let page = client.list_databases(Default::default()).await?;
            let names = Vec::from_iter(page.databases.into_iter().map(|it| it.name));
            return Ok(json!({"names": names}));
        }
        "statistics" => {
            let get =
                database::GetDatabaseStatisticsRequest { name: database, ..Default::default() };
            let response = client.get_database_statistics(get).await?;
            return Ok(json!({"documents": response.documents, "node": response.node}));
        }
        "create_subscription" => {
            let create = document::CreateSubscriptionRequest {
                database,
                name,
                query: request.query,
                from_start: true,
                ..Default::default()
            };
            client.create_subscription(create).await?;
        }
        "delete_subscription" => {
            let delete =
                document::DeleteSubscriptionRequest { database, name, ..Default::default() };
            client.delete_subscription(delete).await?;
        }
        "set_client_configuration" => {
            let balance = if request.round_robin {
                config::ReadBalance::RoundRobin
            } else {
                config::ReadBalance::None
            };
            let configuration = Some(config::ClientConfiguration {
                requests_per_unit_max: request.requests_per_unit_max,
                read_balance: balance.into(),
                revision: 0,
            });
            let set = config::SetDatabaseClientConfigurationRequest {
                database,
                configuration,
                ..Default::default()
            };
            client.set_database_client_configuration(set).await?;
        }
        _ => return Box::pin(certificates(client, request)).await,
    }
    Ok(json!({}))
}

async fn certificates(client: &Client, request: Request) -> Result<Value> {
    let thumbprint = request.thumbprint;
    match request.op.as_str() {
        "addresses" => {
            client.whoami().await?;
            return Ok(json!({"count": client.addresses().len()}));
        }
        "generate_certificate" => {
            let access = security::Access::ReadWrite.into();
            let generate = security::GenerateCertificateRequest {
                name: request.name,
                clearance: security::Clearance::User.into(),
                grants: vec![security::Grant { database: request.database, access }],
                ..Default::default()
            };
            let response = client.generate_certificate(generate).await?;
            std::fs::write(&request.path, &response.package)?;
            return Ok(json!({"thumbprint": response.certificate.unwrap_or_default().thumbprint}));
        }
        "list_certificates" => {
            let page = client.list_certificates(Default::default()).await?;
            let names = Vec::from_iter(page.certificates.into_iter().map(|it| it.name));
            return Ok(json!({"names": names}));
        }
        "disable_certificate" => {
            let disable = security::DisableCertificateRequest { thumbprint, ..Default::default() };
            client.disable_certificate(disable).await?;
        }
        "enable_certificate" => {
            let enable = security::EnableCertificateRequest { thumbprint, ..Default::default() };
            client.enable_certificate(enable).await?;
        }
        "delete_certificate" => {
            let delete = security::DeleteCertificateRequest { thumbprint, ..Default::default() };
            client.delete_certificate(delete).await?;
        }
        other => bail!("unknown operation {other}"),
    }
    Ok(json!({}))
}
