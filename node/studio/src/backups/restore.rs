//! Restoring and verifying backups: choose a source, then a restore point, then enter the key.

use askama::Template;
use axum::{Router, extract::Query, routing::get};
use rookery_proto::{
    backup::v1::{
        BackupChain, BackupSelection, BackupSource, CancelRestoreRequest, Folder,
        ListFoldersRequest, ListLostDatabasesRequest, ListLostDatabasesResponse,
        ListRestorePointsRequest, ListRestoresRequest, Restore, RestorePoint, StartRestoreRequest,
        StoredBucket, VerifyBackupRequest, backup_source::Place,
    },
    operation::v1::Operation,
};
use tonic::Status;

use super::{kind, split_key};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::{Calls, Contract},
    databases::operations,
    fields::Fields,
    form::WithFiles,
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    visit::{Frame, Visit},
    words,
};

const PATH: &str = "/studio/backups/restore";
const CANCEL_PATH: &str = "/studio/backups/restore/cancel";
const CHAINS_PER_PAGE: u32 = 25;

/// The parameters that name a source: a folder, or a database and its connection string.
const SOURCE: [&str; 3] = ["folder", "database", "connection"];
/// The parameters that select a restore point in the source.
const POINT: [&str; 4] = ["cluster_id", "database_id", "chain", "until"];

pub(super) fn routes() -> Router<Contract> {
    Router::new()
        .route(PATH, get(overview))
        .route("/studio/backups/restore/points", get(points))
        .route("/studio/backups/restore/start", get(start_form).post(start))
        .route(CANCEL_PATH, get(cancel_form).post(cancel))
}

#[derive(Template)]
#[template(path = "backups/restores.html")]
struct Overview {
    frame: Frame,
    folders: Vec<Folder>,
    lost: ListLostDatabasesResponse,
    rows: Vec<Row>,
}

impl Overview {
    async fn load(calls: &Calls, frame: Frame) -> Result<Self, Status> {
        let restores = calls.backups().list_restores(ListRestoresRequest::default()).await?;
        let folders = calls.backups().list_folders(ListFoldersRequest {}).await?;
        let request = ListLostDatabasesRequest::default();
        let lost = calls.cluster_backups().list_lost_databases(request).await?.into_inner();
        let rows = restores.into_inner().restores.into_iter().map(Row::new).collect();
        Ok(Self { frame, folders: folders.into_inner().folders, lost, rows })
    }

    fn folder_path(&self, folder: &Folder) -> String {
        format!("{PATH}/points{}", words::query(&[("folder", folder.name.as_str())]))
    }
}

/// A restore or a verification, formatted for display.
struct Row {
    operation: Operation,
    origin: String,
    state: &'static str,
    class: &'static str,
    progress: String,
    /// The number of items of each kind that were left out.
    skipped: String,
    started: String,
    cancel_path: String,
}

impl Row {
    fn new(restore: Restore) -> Self {
        let (operation, origin) =
            (restore.operation.unwrap_or_default(), restore.origin.unwrap_or_default());
        let (state, class) = operations::state(&operation);
        let (read, total) = (words::bytes(operation.examined), words::bytes(operation.total));
        let origin = match origin.server.as_str() {
            "" => format!("{} at {} UTC", origin.database_name, words::moment(origin.unix_ms)),
            server => format!("{} from {server}", origin.database_name),
        };
        let skipped = operation.counts.iter().filter(|(name, _)| name.starts_with("skipped "));
        let skipped = Vec::from_iter(skipped.map(|(name, count)| format!("{name}: {count}")));
        Self {
            skipped: skipped.join(", "),
            origin,
            state,
            class,
            progress: format!("{read} of {total}"),
            started: words::moment(operation.started_unix_ms),
            cancel_path: format!("{CANCEL_PATH}?id={}", operation.id),
            operation,
        }
    }

    fn is_active(&self) -> bool {
        self.operation.ended_unix_ms == 0
    }
}

#[derive(Template)]
#[template(path = "backups/points.html")]
struct Points {
    frame: Frame,
    source: String,
    /// Each chain with its restore points, newest point first.
    chains: Vec<(BackupChain, Vec<Point>)>,
    next: String,
}

/// A restore point, formatted for display.
struct Point {
    time: String,
    kind: &'static str,
    size: String,
    restore_path: String,
    verify_path: String,
}

impl Point {
    fn new(query: &Fields, chain: &BackupChain, point: &RestorePoint) -> Self {
        let (database_id, until) = (chain.database_id.to_string(), point.unix_ms.to_string());
        let values =
            [chain.cluster_id.as_str(), database_id.as_str(), chain.chain.as_str(), until.as_str()];
        let parameters: Vec<(&str, &str)> = POINT.into_iter().zip(values).collect();
        let restore_path = path_in_source(query, "start", &parameters);
        Self {
            time: words::moment(point.unix_ms),
            kind: kind(point.sequence == 0),
            size: words::bytes(point.bytes),
            verify_path: format!("{restore_path}&verify=true"),
            restore_path,
        }
    }
}

#[derive(Template)]
#[template(path = "backups/start.html")]
struct Start {
    frame: Frame,
    form: Fields,
    is_verification: bool,
    source: String,
    time: String,
    /// The hidden fields that select the restore point.
    selection: Vec<(&'static str, String)>,
    back: String,
    error: Option<FormError>,
}

impl Start {
    fn new(frame: Frame, form: Fields, error: Option<FormError>) -> Self {
        let names = SOURCE.into_iter().chain(POINT).chain(["verify", "request_id"]);
        let selection = names.map(|name| (name, form.text(name))).collect();
        Self {
            frame,
            is_verification: form.is_checked("verify"),
            source: source_label(&form),
            time: words::moment(form.number("until").unwrap_or_default()),
            selection,
            back: path_in_source(&form, "points", &[]),
            form,
            error,
        }
    }
}

/// `GET /studio/backups/restore`.
async fn overview(visit: Visit) -> Answer {
    let page = Overview::load(&visit.calls, visit.frame.clone()).await;
    Ok(answer::page(&page.map_err(ErrorPage::on(&visit.frame))?))
}

/// `GET /studio/backups/restore/points`, with a source.
async fn points(visit: Visit, Query(query): Query<Fields>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ListRestorePointsRequest {
        source: Some(source(&query)),
        page_size: CHAINS_PER_PAGE,
        page_token: query.text("page"),
        ..ListRestorePointsRequest::default()
    };
    let response = calls.backups().list_restore_points(request).await;
    let response = response.map_err(ErrorPage::on(&frame))?.into_inner();
    let with_points = |chain: BackupChain| {
        let points: Vec<Point> =
            chain.points.iter().rev().map(|point| Point::new(&query, &chain, point)).collect();
        (chain, points)
    };
    let chains = response.chains.into_iter().map(with_points).collect();
    let next = match response.next_page_token.as_str() {
        "" => String::new(),
        page => path_in_source(&query, "points", &[("page", page)]),
    };
    Ok(answer::page(&Points { frame, source: source_label(&query), chains, next }))
}

/// `GET /studio/backups/restore/start`, with a source and a restore point.
async fn start_form(visit: Visit, Query(query): Query<Fields>) -> Answer {
    // A link can select the backup, but cannot fill in the other fields.
    let mut form = Fields::default();
    for name in SOURCE.into_iter().chain(POINT).chain(["verify"]) {
        form.set(name, query.get(name));
    }
    form.set("request_id", visit.frame.request_id());
    Ok(answer::page(&Start::new(visit.frame, form, None)))
}

/// `POST /studio/backups/restore/start`.
async fn start(visit: Visit, sent: WithFiles) -> Answer {
    let (Visit { calls, frame }, (key, mut form)) = (visit, split_key(sent));
    let status = match begin(&calls, &form, key).await {
        Ok(done) => return Ok(notice::done(PATH, done, "")),
        Err(status) => status,
    };
    let request_id = form.text("request_id");
    let error = FormError::of(&frame, &status, &request_id);
    form.set("request_id", error.request_id(&frame, &request_id));
    Ok(answer::page_with(answer::as_http(status.code()).0, &Start::new(frame, form, Some(error))))
}

async fn begin(
    calls: &Calls,
    form: &Fields,
    key: Result<Vec<u8>, Status>,
) -> Result<Notice, Status> {
    let selection = Some(BackupSelection {
        source: Some(source(form)),
        cluster_id: form.text("cluster_id"),
        database_id: form.number("database_id")?,
        chain: form.text("chain"),
        until_unix_ms: form.number("until")?,
        accept_older: form.is_checked("accept_older"),
        key: key?,
    });
    let request_id = form.text("request_id");
    if form.is_checked("verify") {
        calls.backups().verify_backup(VerifyBackupRequest { selection, request_id }).await?;
        return Ok(Notice::VerificationStarted);
    }
    let request = StartRestoreRequest {
        selection,
        new_name: form.text("new_name"),
        nodes: Vec::new(),
        replicas: form.number("replicas")?,
        request_id,
    };
    calls.backups().start_restore(request).await?;
    Ok(Notice::RestoreStarted)
}

/// `GET /studio/backups/restore/cancel?id=`.
async fn cancel_form(visit: Visit, Query(query): Query<Fields>) -> Answer {
    let frame = visit.frame;
    let consequence = "The restore or verification stops. A partly restored database is deleted. The backup is kept.";
    Ok(answer::page(&Confirm {
        above: vec![(PATH.to_owned(), "Restore".to_owned())],
        title: format!("Cancel restore {}", query.get("id")),
        consequences: vec![consequence.to_owned()],
        error: None,
        action: CANCEL_PATH,
        fields: vec![("id", query.text("id")), ("request_id", frame.request_id())],
        button: "Cancel this restore".to_owned(),
        is_destructive: true,
        why_not: frame.why_not("restore-database").map(str::to_owned),
        back: PATH.to_owned(),
        frame,
    }))
}

/// `POST /studio/backups/restore/cancel`.
async fn cancel(visit: Visit, FormBody(form): FormBody<Fields>) -> Answer {
    let request = CancelRestoreRequest { id: form.text("id"), request_id: form.text("request_id") };
    let result = visit.calls.backups().cancel_restore(request).await;
    result.map_err(ErrorPage::of_form(&visit.frame, form.get("request_id")))?;
    Ok(notice::done(PATH, Notice::RestoreCancelled, ""))
}

fn source(fields: &Fields) -> BackupSource {
    let place = match fields.get("folder") {
        "" => Place::Stored(StoredBucket {
            database: fields.text("database"),
            connection_string: fields.text("connection"),
        }),
        folder => Place::Folder(folder.to_owned()),
    };
    BackupSource { place: Some(place) }
}

fn source_label(fields: &Fields) -> String {
    match fields.get("folder") {
        "" => format!("connection string {}/{}", fields.get("database"), fields.get("connection")),
        folder => format!("folder {folder}"),
    }
}

/// Returns the path of a page for the source in `fields`.
fn path_in_source(fields: &Fields, page: &str, parameters: &[(&str, &str)]) -> String {
    let mut pairs: Vec<(&str, &str)> = SOURCE.into_iter().map(|it| (it, fields.get(it))).collect();
    pairs.extend_from_slice(parameters);
    format!("{PATH}/{page}{}", words::query(&pairs))
}
