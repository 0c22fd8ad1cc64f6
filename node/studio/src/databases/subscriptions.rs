//! The subscriptions of a database: list, create, edit, disable, enable and delete.

use askama::Template;
use axum::extract::Query;
use rookery_proto::document::v1::{
    CreateSubscriptionRequest, DeleteSubscriptionRequest, GetSubscriptionRequest,
    ListSubscriptionsRequest, Subscription, UpdateSubscriptionRequest,
};
use serde::Deserialize;
use tonic::Status;

use super::{breadcrumbs, show::DatabaseQuery, subpage, subpage_with};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

const PAGE_SIZE: u32 = 50;

/// Forms submit the name of the variant.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
enum Action {
    #[default]
    Create,
    Edit,
    Enable,
    Disable,
    Delete,
}

#[derive(Default, Clone, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    db: String,
    action: Action,
    name: String,
    query: String,
    from_start: bool,
    request_id: String,
}

impl Form {
    fn is_new(&self) -> bool {
        self.action == Action::Create
    }

    async fn apply(self, calls: &Calls) -> Result<Notice, Status> {
        let Self { db: database, action, name, query, from_start, request_id } = self;
        let query = query.replace("\r\n", "\n");
        let (query, disabled, notice) = match action {
            Action::Create => {
                let after = String::new();
                let request = CreateSubscriptionRequest {
                    database,
                    name,
                    query,
                    after,
                    from_start,
                    request_id,
                };
                calls.subscriptions().create_subscription(request).await?;
                return Ok(Notice::SubscriptionSaved);
            }
            Action::Delete => {
                let request = DeleteSubscriptionRequest { database, name, request_id };
                calls.subscriptions().delete_subscription(request).await?;
                return Ok(Notice::SubscriptionDeleted);
            }
            Action::Edit => (Some(query), None, Notice::SubscriptionSaved),
            Action::Enable => (None, Some(false), Notice::SubscriptionEnabled),
            Action::Disable => (None, Some(true), Notice::SubscriptionDisabled),
        };
        let request = UpdateSubscriptionRequest { database, name, query, disabled, request_id };
        calls.subscriptions().update_subscription(request).await?;
        Ok(notice)
    }
}

#[derive(Template)]
#[template(path = "subscriptions/list.html")]
struct List {
    frame: Frame,
    rights: Rights,
    db: String,
    subscriptions: Vec<Subscription>,
    is_first: bool,
    next: String,
}

impl List {
    fn action_path(&self, action: &str, name: &str) -> String {
        subpage_with(&self.db, "subscription", &[("action", action), ("name", name)])
    }

    fn acknowledged(&self, subscription: &Subscription) -> String {
        words::moment(subscription.acknowledged_unix_ms)
    }
}

#[derive(Template)]
#[template(path = "subscriptions/edit.html")]
struct Editor {
    frame: Frame,
    rights: Rights,
    form: Form,
    error: Option<FormError>,
}

/// `GET /studio/database/subscriptions?db=`.
pub(super) async fn list(visit: Visit, Query(document): Query<DatabaseQuery>) -> Answer {
    let (Visit { calls, frame }, DatabaseQuery { db, page }) = (visit, document);
    let is_first = page.is_empty();
    let request = ListSubscriptionsRequest {
        database: db.clone(),
        page_size: PAGE_SIZE,
        page_token: page,
        stale_ok: false,
    };
    let response = calls.subscriptions().list_subscriptions(request).await;
    let response = response.map_err(ErrorPage::on(&frame))?.into_inner();
    let rights = Rights::on(&calls, &frame, &db).await?;
    let next = match response.next_page_token.as_str() {
        "" => String::new(),
        page => subpage_with(&db, "subscriptions", &[("page", page)]),
    };
    let subscriptions = response.subscriptions;
    Ok(answer::page(&List { frame, rights, db, subscriptions, is_first, next }))
}

/// `GET /studio/database/subscription?db=&action=&name=`: the editor or a confirmation.
pub(super) async fn form(visit: Visit, Query(mut form): Query<Form>) -> Answer {
    let Visit { calls, frame } = visit;
    form.request_id = frame.request_id();
    if !form.is_new() {
        let (database, name) = (form.db.clone(), form.name.clone());
        let request = GetSubscriptionRequest { database, name, ..Default::default() };
        let response = calls.subscriptions().get_subscription(request).await;
        let response = response.map_err(ErrorPage::on(&frame))?.into_inner();
        form.query = response.subscription.unwrap_or_default().query;
    }
    let rights = Rights::on(&calls, &frame, &form.db).await?;
    let consequence = match form.action {
        Action::Create | Action::Edit => {
            return Ok(answer::page(&Editor { frame, rights, form, error: None }));
        }
        Action::Enable => "Workers can connect again, and continue where they left off.",
        Action::Disable => "Its worker is disconnected. Its progress is kept.",
        Action::Delete => {
            "Its worker is disconnected and its progress is lost. Documents are kept."
        }
    };
    let Form { db, action, name, request_id, .. } = form;
    let verb = format!("{action:?}");
    Ok(answer::page(&Confirm {
        above: breadcrumbs(&db, "subscriptions", "Subscriptions"),
        title: format!("{verb} {name}"),
        consequences: vec![consequence.to_owned()],
        error: None,
        action: "/studio/database/subscription",
        button: format!("{verb} this subscription"),
        is_destructive: action != Action::Enable,
        why_not: rights.why_not("manage-subscription").map(str::to_owned),
        back: subpage(&db, "subscriptions"),
        fields: vec![("db", db), ("action", verb), ("name", name), ("request_id", request_id)],
        frame,
    }))
}

/// `POST /studio/database/subscription`.
pub(super) async fn submit(visit: Visit, FormBody(mut form): FormBody<Form>) -> Answer {
    let Visit { calls, frame } = visit;
    let status = match form.clone().apply(&calls).await {
        Ok(done) => return Ok(notice::done(&subpage(&form.db, "subscriptions"), done, &form.name)),
        Err(status) => status,
    };
    let error = FormError::of(&frame, &status, &form.request_id);
    if matches!(form.action, Action::Create | Action::Edit)
        && let Ok(rights) = Rights::on(&calls, &frame, &form.db).await
    {
        form.request_id = error.request_id(&frame, &form.request_id);
        let page = Editor { frame, rights, form, error: Some(error) };
        return Ok(answer::page_with(answer::as_http(status.code()).0, &page));
    }
    Err(ErrorPage::with_error(&frame, &status, error))
}
