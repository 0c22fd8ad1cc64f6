//! The Studio's menu: the selected database stays selected, and the menu names only databases that the user may read.

use super::*;

/// Returns the markup of the menu.
fn menu(page: &Reply) -> String {
    between(&page.text(), "<nav class=\"rail\"", "</nav>").to_owned()
}

/// Returns the label of the switcher.
fn selected(page: &Reply) -> String {
    between(&menu(page), "Database: </span><b>", "</b>").to_owned()
}

/// Returns the URL of the first link in the menu with this label.
#[track_caller]
fn link(page: &Reply, label: &str) -> String {
    let menu = menu(page);
    let end = format!(">{label}</a>");
    let found = menu.split("<a href=\"").find(|it| it.contains(&end));
    let found = found.unwrap_or_else(|| panic!("no link {label:?} in\n{menu}"));
    found.split('"').next().unwrap().to_owned()
}

async fn with_databases(names: &[&str]) -> (Fixture, Browser) {
    let fixture = Fixture::start().await;
    for name in names {
        fixture.create_database(name).await;
    }
    let root = Browser::of(&fixture, Some(&fixture.root)).await;
    (fixture, root)
}

#[tokio::test(flavor = "multi_thread")]
async fn selected_database_stays_on_database_and_cluster_pages() {
    let (_fixture, mut root) = with_databases(&["analytics", "northwind"]).await;
    root.get("/studio/query").await.leads_to("/studio/query?db=analytics");
    let mut page = root.get("/studio/documents?db=NORTHWIND").await;
    for label in ["Query", "Indexes", "Certificates", "Settings", "Audit", "Documents"] {
        let path = link(&page, label);
        assert!(path.ends_with("?db=northwind"), "{path}");
        page = root.get(&path).await;
        page.has(200, &format!("aria-current=\"page\">{label}</a>"));
        assert_eq!(selected(&page), "northwind", "{path}");
    }
    // URLs without a database use the last selection.
    assert_eq!(selected(&root.get("/studio/certificates/generate").await), "northwind");
    root.get("/studio/query").await.leads_to("/studio/query?db=northwind");
    // The switcher keeps the menu entry, but not the object or the filters.
    let filtered = root.get("/studio/documents/create?db=northwind&collection=Orders").await;
    assert_eq!(link(&filtered, "analytics"), "/studio/documents?db=analytics");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_tabs_keep_their_own_databases() {
    let (_fixture, mut root) = with_databases(&["analytics", "northwind"]).await;
    let first_tab = root.get("/studio/documents/create?db=northwind").await;
    let text = first_tab.text();
    let action = between(between(&text, "<main", "</main>"), "action=\"", "\"");
    let mut after_second_tab = async |path: &str, form: Option<&str>| {
        root.get("/studio/documents?db=analytics").await;
        assert_eq!(selected(&root.get("/studio/databases").await), "analytics");
        match form {
            Some(form) => root.post(path, form).await,
            None => root.get(path).await,
        }
    };
    let refused = after_second_tab(action, Some("db=northwind&id=a&json=x")).await;
    assert_eq!(selected(refused.has(400, "Nothing was changed")), "northwind");
    let saved = after_second_tab(action, Some("db=northwind&id=a&json=%7B%7D")).await;
    saved.leads_to("/studio/document?db=northwind&id=a");
    let cluster_page = after_second_tab(&link(&first_tab, "Certificates"), None).await;
    assert_eq!(selected(&cluster_page), "northwind");
    // Neither the cookie nor the default completes a form without a database.
    let unnamed = after_second_tab("/studio/document", Some("db=&id=a&json=%7B%7D")).await;
    assert_eq!((unnamed.status, selected(&unnamed).as_str()), (400, "Select"));
    root.get("/studio/document?db=analytics&id=a").await.has(404, "Not found");
    // A live update in the first tab is not a selection.
    let update = [OWN, ("sec-fetch-dest", "empty")];
    root.ask("GET", "/studio/indexes?db=northwind", &update, "").await.has(200, "No indexes");
    assert_eq!(selected(&root.get("/studio/databases").await), "analytics");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_or_forbidden_selection_falls_back_and_reveals_nothing() {
    let (fixture, mut root) = with_databases(&["old", "sales", "wages"]).await;
    root.get("/studio/documents?db=old").await.has(200, "Documents");
    root.post("/studio/database/delete", "db=old&typed=old").await.leads_to("/studio/databases");
    for path in ["/studio/databases", "/studio/databases?db=old"] {
        assert_eq!(selected(root.get(path).await.has(200, "wages")), "sales", "{path}");
    }
    assert_eq!(selected(root.get("/studio/database?db=old").await.has(404, "Not found")), "Select");

    let reader = identity("reader");
    fixture.register(&reader, Clearance::User, &[("sales", Access::Read)]).await;
    let mut reader = Browser::of(&fixture, Some(&reader)).await;
    for (path, status, expected) in
        [("/studio/databases", 200, "sales"), ("/studio/database", 403, "Select")]
    {
        let mut menus = Vec::new();
        for name in ["wages", "missing", "%3Cb%3E"] {
            reader.database = Some(format!("__Host-rookery-database={name}"));
            let page = reader.get(&format!("{path}?db={name}")).await;
            assert_eq!((page.status, selected(&page).as_str()), (status, expected), "{name}");
            menus.push(menu(&page));
        }
        assert!(menus.iter().all(|it| *it == menus[0] && !it.contains("wages")), "{menus:#?}");
    }
    reader.get("/studio/databases/search?q=wages").await.has(200, "No matching databases");
    let locked = menu(&reader.get("/studio/documents?db=sales").await);
    for entry in [".\">Nodes<", ".\">Settings<", ".\">Certificates<"] {
        assert!(locked.contains(entry), "no {entry:?} in\n{locked}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn switcher_is_bounded_and_its_search_finds_the_other_databases() {
    let (fixture, mut root) = with_databases(&[]).await;
    root.get("/studio/query").await.has(200, "No databases available");
    let listed = rookery_studio::limits::STUDIO_SWITCHER_DATABASES_MAX;
    for number in 0..listed {
        fixture.create_database(&format!("db{number:03}")).await;
    }
    assert!(!menu(&root.get("/studio/databases").await).contains("<form"));
    for name in ["Zebra", "zoo"] {
        fixture.create_database(name).await;
    }
    let page = root.get("/studio/indexes?db=zoo").await;
    page.has(200, "name=\"to\" value=\"/studio/indexes\"");
    assert_eq!(selected(&page), "zoo");
    assert!(!menu(&page).contains("Zebra"));
    let search = "/studio/databases/search?to=%2Fstudio%2Findexes&q=";
    let both = root.get(&format!("{search}z")).await;
    both.has(200, "\"/studio/indexes?db=Zebra\"")
        .has(200, "\"chip\" href=\"/studio/indexes?db=zoo\"");
    root.get(&format!("{search}EBR")).await.leads_to("/studio/indexes?db=Zebra");
    let elsewhere = root.get("/studio/databases/search?to=https%3A%2F%2Fevil.example&q=zoo").await;
    elsewhere.leads_to("/studio/database?db=zoo");
}

#[tokio::test(flavor = "multi_thread")]
async fn search_jumps_to_what_the_user_may_open_and_reveals_nothing_else() {
    let (fixture, mut root) = with_databases(&["sales", "wages"]).await;
    for (db, id) in [("sales", "a1"), ("sales", "a10"), ("wages", "a2")] {
        let form = format!("db={db}&id={id}&json=%7B%7D");
        assert_eq!(root.post("/studio/document", &form).await.status, 303);
    }
    let search = |db: &str, text: &str| format!("/studio/search?jump=true&db={db}&find={text}");
    let thumbprint = fixture.root.thumbprint().to_string();
    let certificate = format!("/studio/certificate?t={thumbprint}");
    for (text, expected) in [
        ("a1", "/studio/document?db=sales&id=a1"),
        ("WAG", "/studio/database?db=wages"),
        ("root", certificate.as_str()),
        (&thumbprint[..10], certificate.as_str()),
        ("audit", "/studio/audit?db=sales"),
    ] {
        root.get(&search("sales", text)).await.leads_to(expected);
    }
    root.get(&search("sales", "backups")).await.has(200, "Database page").has(200, "Cluster page");
    root.get(&search("sales", &"x".repeat(2_000))).await.has(200, "Nothing found");

    let reader = identity("reader");
    fixture.register(&reader, Clearance::User, &[("sales", Access::Read)]).await;
    let mut reader = Browser::of(&fixture, Some(&reader)).await;
    reader.get(&search("sales", "a10")).await.leads_to("/studio/document?db=sales&id=a10");
    for text in ["a2", "wag", "root", "audit"] {
        let page = reader.get(&search("wages", text)).await;
        assert!(!page.has(200, "Nothing found").text().contains("not searched"), "{text}");
    }
}
