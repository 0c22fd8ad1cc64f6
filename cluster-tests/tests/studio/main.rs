//! End-to-end tests of the Studio: in a browser, with every kind of certificate, and with forged requests.
//!
//! | module | what it covers |
//! | --- | --- |
//! | `pages` | every page with its controls and the permissions that they need: **add rows for a new page here** |
//! | `forms` | every form, submitted directly |
//! | `world` | three nodes, databases, and a user of every kind |
//! | `walk` | every page and form with every user, compared with the permission table; `golden/studio.txt` |
//! | `journey` | generate, download, import, look around, revoke |
//! | `navigation` | the menu and the database switcher, on a phone, with the keyboard and without JavaScript |
//! | `editor` | the document editor, its notice about changes by others, and restoring, with and without JavaScript |
//! | `queries` | the query editor, paging, export and indexes, with and without JavaScript |
//! | `northwind` | the table with its filter, links and selection, an edit and its history, the schema |
//! | `databases` | attachments, import and export, operations, subscriptions, node changes, delete and restore |
//! | `backups` | a schedule is created and run, and its backup is verified and restored |
//! | `tasks` | a SQL import, and each kind of task with a test run, failed documents and a reset |
//! | `live` | live updates: audit records, certificate replacement progress, sessions, nodes that change roles |
//! | `operators` | live logs and traffic, the observer, outbound rules |
//! | `screens` | screenshots, contrast, labels, keyboard, layout and console messages of every page |
//! | `bad_input` | markup, huge values, other sites, forged fields, outdated versions |
//! | `figures` | response time with 100 and 100,000 certificates, size of a first visit |

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod backups;
mod bad_input;
mod databases;
mod editor;
mod figures;
mod forms;
mod journey;
mod live;
mod navigation;
mod northwind;
mod operators;
mod pages;
mod queries;
mod screens;
mod tasks;
mod walk;
mod world;
