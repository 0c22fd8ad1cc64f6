//! Opens every page and submits every form as every user. Controls and refusals must match the permission table.
//!
//! The table comes from the cluster (`Explain`, called by each user). The results are also written to
//! `golden/studio.txt` for human review.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{Answer, Control, Html, Site, html},
    golden,
};
use rookery_proto::security::v1::{ExplainRequest, Explanation};

use crate::{
    forms::{FORMS, Form},
    pages::{self, FILES, Needs, PAGES, Page},
    world::{PEOPLE, World},
};

const LEGEND: &str = "\
What the Studio shows to each user. For each page: the HTTP status, then its buttons and links.
Y can be clicked   -RULE shown disabled, with the rule that forbids it   . not shown   nothing: the action has no target
For each form, posted directly: the HTTP status, and the reason if it is denied.
! the certificate itself is refused, on a page that says why

";

/// Matches forms whose response would lose the selected database.
const FORM_WITHOUT_SELECTION: &str = "form[method=post]:not([action*='?db=']) input[name=db]";

/// The permissions of all users, by database and operation. Server operations have an empty database name.
struct Rights(BTreeMap<&'static str, BTreeMap<(String, String), Explanation>>);

impl Rights {
    async fn ask(world: &World) -> Result<Self> {
        let mut all = BTreeMap::new();
        for name in PEOPLE {
            all.insert(name, explained(world, name).await.with_context(|| name.to_owned())?);
        }
        Ok(Self(all))
    }

    /// Returns the decision for a user. `None` if no permission is required, or if the cluster does not explain
    /// permissions to this user.
    fn of(&self, name: &str, needs: Needs) -> Option<&Explanation> {
        let (database, operation) = match needs {
            Needs::Nothing => return None,
            Needs::Server(operation) => ("", operation),
            Needs::Database(database, operation) => (database, operation),
        };
        self.0[name].get(&(database.to_owned(), operation.to_owned()))
    }

    fn is_let_in(&self, name: &str) -> bool {
        !self.0[name].is_empty()
    }

    fn may(&self, name: &str, needs: Needs) -> bool {
        let allowed = || self.of(name, needs).is_some_and(|it| it.allowed);
        self.is_let_in(name) && (needs == Needs::Nothing || allowed())
    }
}

async fn explained(world: &World, name: &str) -> Result<BTreeMap<(String, String), Explanation>> {
    let caller = world.caller(name)?;
    let mut all = BTreeMap::new();
    for database in ["sales", "other"] {
        let request = ExplainRequest { database: database.to_owned(), ..Default::default() };
        let answer = match caller.trust().explain(request).await {
            Ok(answer) => answer.into_inner(),
            Err(status) if status.code() == tonic::Code::Unauthenticated => continue,
            Err(status) => return Err(status.into()),
        };
        for explanation in answer.explanations {
            let scope = if explanation.scope == "server" { "" } else { database };
            all.insert((scope.to_owned(), explanation.operation.clone()), explanation);
        }
    }
    Ok(all)
}

#[tokio::test]
async fn every_page_and_form_agrees_with_the_permission_table_for_everybody() -> Result<()> {
    let world = World::start().await?.with_history().await?;
    let rights = Rights::ask(&world).await?;
    let mut walk = Walk { rights, problems: Vec::new(), report: LEGEND.to_owned() };
    walk.row("", PEOPLE.map(str::to_owned))?;
    let place = pages::paths(&world).await?;
    let mut sites: BTreeMap<&str, Site> = BTreeMap::new();
    for name in PEOPLE {
        sites.insert(name, world.site(name)?);
    }
    for page in PAGES {
        walk.page(page, &place(page.path), &mut sites).await?;
    }
    for (path, needs) in FILES {
        walk.file(path, &place(path), *needs, &mut sites).await?;
    }
    writeln!(walk.report, "\n== forms")?;
    for form in FORMS {
        walk.form(form, &world, &mut sites).await?;
    }
    let count = walk.problems.len();
    anyhow::ensure!(count == 0, "{count} problems:\n{}", walk.problems.join("\n"));
    golden::check("golden/studio.txt", &walk.report);
    world.cluster.finish().await
}

struct Walk {
    rights: Rights,
    problems: Vec<String>,
    report: String,
}

impl Walk {
    fn row(&mut self, label: &str, cells: [String; PEOPLE.len()]) -> Result<()> {
        write!(self.report, "{label:<46}")?;
        for cell in cells {
            write!(self.report, " {cell:<14}")?;
        }
        self.report.truncate(self.report.trim_end().len());
        self.report.push('\n');
        Ok(())
    }

    /// Checks one page as every user.
    async fn page(
        &mut self,
        page: &Page,
        path: &str,
        sites: &mut BTreeMap<&str, Site>,
    ) -> Result<()> {
        let mut shown: BTreeMap<&str, Html> = BTreeMap::new();
        let mut statuses = PEOPLE.map(|_| String::new());
        for (at, name) in PEOPLE.into_iter().enumerate() {
            let answer = sites.get_mut(name).context("a site")?.get(path).await?;
            let html = Html::read(&answer.text());
            statuses[at] = self.status(page.name, name, page.needs, &answer, &html);
            if name == "cluster-admin" && html::count(&answer.text(), FORM_WITHOUT_SELECTION) > 0 {
                self.problems.push(format!("{}: the URL of a form lacks `db`", page.name));
            }
            if answer.status == 200 {
                shown.insert(name, html);
            }
        }
        writeln!(self.report, "\n== {}  {}", page.name, page.path)?;
        self.row("(the page)", statuses)?;
        self.unknown_controls(page, &shown);
        for (label, needs) in page.controls {
            let cells = PEOPLE.map(|name| {
                let Some(html) = shown.get(name) else { return ".".to_owned() };
                let found: Vec<_> = html.controls.iter().filter(|it| it.label == *label).collect();
                self.control(page, label, *needs, name, &found)
            });
            if cells.iter().all(|cell| cell == ".") {
                self.problems.push(format!("{}: {label:?} is not shown to any user", page.name));
            }
            self.row(&format!("   {label}"), cells)?;
        }
        Ok(())
    }

    /// Reports controls that the page shows but [`PAGES`] does not contain.
    fn unknown_controls(&mut self, page: &Page, shown: &BTreeMap<&str, Html>) {
        let known: BTreeSet<&str> = page.controls.iter().map(|(label, _)| *label).collect();
        let seen: BTreeSet<&str> = shown
            .values()
            .flat_map(|html| html.controls.iter().map(|it| it.label.as_str()))
            .collect();
        for label in seen.difference(&known) {
            self.problems.push(format!("{}: pages.rs has no row for {label:?}", page.name));
        }
    }

    /// Checks a control against the permissions of a user, and returns its cell in the table.
    fn control(
        &mut self,
        page: &Page,
        label: &str,
        needs: Needs,
        name: &str,
        found: &[&Control],
    ) -> String {
        let what = format!("{}: {label:?} for {name}", page.name);
        let Some(first) = found.first() else { return ".".to_owned() };
        if found.iter().any(|it| it != first) {
            self.problems.push(format!("{what}: shown twice, in two ways"));
        }
        let may = self.rights.may(name, needs);
        match (&first.why_not, may) {
            (None, true) => {}
            (None, false) => self.problems.push(format!("{what}: enabled although forbidden")),
            // The control is disabled because it does not apply to this object, not because of permissions.
            (Some(why), true)
                if why.starts_with("This action is not available")
                    || why == "No open connections." =>
            {
                return "nothing".to_owned();
            }
            (Some(_), true) => self.problems.push(format!("{what}: disabled although allowed")),
            (Some(why), false) => {
                let explanation = self.rights.of(name, needs);
                let (rule, required) =
                    explanation.map_or(("?", "?"), |it| (it.rule.as_str(), it.required.as_str()));
                if !why.contains(&format!("Needs {required};")) {
                    self.problems.push(format!("{what}: {why:?} does not ask for {required}"));
                }
                return format!("-{rule}");
            }
        }
        if first.why_not.is_some() { "-?" } else { "Y" }.to_owned()
    }

    /// Checks the status of a response against the permissions of the user. Returns the status, with the reason if it
    /// is a refusal.
    fn status(
        &mut self,
        what: &str,
        name: &str,
        needs: Needs,
        answer: &Answer,
        html: &Html,
    ) -> String {
        let status = answer.status;
        let refused = status == 403;
        let mut problem = |why: String| self.problems.push(format!("{what} by {name}: {why}"));
        if refused == self.rights.may(name, needs) {
            problem(format!("{status} {:?}, which contradicts the permission table", html.heading));
        }
        if !refused {
            return status.to_string();
        }
        if !self.rights.is_let_in(name) {
            let heading = match name {
                "none" => "No certificate",
                "unknown" => "Unknown certificate",
                "expired" => "Expired certificate",
                _ => "Disabled certificate",
            };
            if html.heading != heading {
                problem(format!("the page says {:?}", html.heading));
            }
            return "403 !".to_owned();
        }
        let explanation = self.rights.of(name, needs);
        let (reason, required) =
            explanation.map_or(("", ""), |it| (it.reason.as_str(), it.required.as_str()));
        // When a rejected form is shown again, it explains the denial in prose instead of with a reason code. If the
        // user may not manage the target, the text mentions the target's clearance.
        let above = reason == "CLEARANCE_TOO_LOW"
            && ["MANAGE_FORBIDDEN", "or ask a Cluster Admin"]
                .iter()
                .any(|it| html.text.contains(it));
        if reason.is_empty()
            || !(html.text.contains(reason) || html.text.contains(required) || above)
        {
            problem(format!("neither {reason:?} nor {required:?} is in {:?}", html.text));
        }
        let short = match reason {
            _ if above => "manage",
            "CLEARANCE_TOO_LOW" => "clearance",
            "DATABASE_ACCESS_DENIED" => "database",
            other => other,
        };
        format!("403 {short}")
    }

    /// Checks a download or stream as every user. For permitted users, only the beginning is read.
    async fn file(
        &mut self,
        label: &str,
        path: &str,
        needs: Needs,
        sites: &mut BTreeMap<&str, Site>,
    ) -> Result<()> {
        let mut cells = PEOPLE.map(|_| String::new());
        for (at, name) in PEOPLE.into_iter().enumerate() {
            let site = sites.get_mut(name).context("a site")?;
            cells[at] = match self.rights.may(name, needs) {
                true => site.open(path).await?.to_string(),
                false => {
                    let answer = site.get(path).await?;
                    let html = Html::read(&answer.text());
                    self.status(path, name, needs, &answer, &html)
                }
            };
            if cells[at].starts_with('2') != self.rights.may(name, needs) {
                self.problems.push(format!("{path} by {name}: {}", cells[at]));
            }
        }
        writeln!(self.report, "\n== file  {label}")?;
        self.row("(the file)", cells)
    }

    /// Checks a form as every user.
    async fn form(
        &mut self,
        form: &Form,
        world: &World,
        sites: &mut BTreeMap<&str, Site>,
    ) -> Result<()> {
        let mut cells = PEOPLE.map(|_| String::new());
        let before = world.state().await?;
        for may in [false, true] {
            for (at, name) in PEOPLE.into_iter().enumerate() {
                if self.rights.may(name, form.needs) != may {
                    continue;
                }
                let site = sites.get_mut(name).context("a site")?;
                let answer = form.post(world, site, may).await?;
                let html = Html::read(&answer.text());
                cells[at] = self.status(form.name, name, form.needs, &answer, &html);
            }
            if !may && world.state().await? != before {
                self.problems.push(format!("{}: a refused request changed something", form.name));
            }
        }
        self.row(form.name, cells)
    }
}
