//! One Chromium instance, driven by its own chromedriver.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use thirtyfour::{
    By, Capabilities, CapabilitiesHelper as _, ChromiumLikeCapabilities as _, DesiredCapabilities,
    LoggingPrefsLogLevel, WebDriver, WebElement,
};

use super::{CHROMEDRIVER, CHROMIUM, Profile};
use crate::{scaled, wait::eventually};

/// Startup timeout for the driver and the browser. Allows for a busy machine.
const START_LIMIT: Duration = Duration::from_secs(40);
/// Timeout for one step: a page load, a click, a script.
const STEP_LIMIT: Duration = Duration::from_secs(30);
/// Maximum height of a screenshot.
const SHOT_HEIGHT_MAX: u32 = 4000;

/// Browser flags: no window, no background connections.
const FLAGS: [&str; 11] = [
    "--headless=new",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-default-apps",
    "--hide-scrollbars",
    // The toolbar and its popups are web pages. Loading them takes more than half of the CPU time of a start.
    "--disable-features=InitialWebUI,PreloadTopChromeWebUI,WebUIReloadButton,\
     WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup",
];

/// The size of a window, in CSS pixels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// Name used in screenshot file names.
    pub name: &'static str,
    width: u32,
    height: u32,
}

/// A desktop window.
pub const WIDE: Size = Size { name: "wide", width: 1280, height: 900 };
/// A tablet.
pub const MEDIUM: Size = Size { name: "medium", width: 820, height: 1180 };
/// A phone.
pub const NARROW: Size = Size { name: "narrow", width: 390, height: 844 };

/// The preferred color scheme (`prefers-color-scheme`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Theme {
    /// Dark text on a light background.
    Light,
    /// Light text on a dark background.
    Dark,
}

impl Theme {
    /// Returns the `prefers-color-scheme` value for this theme.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }
}

/// A browser window. Dropping it kills its processes. [`Browser::close`] shuts them down properly.
pub struct Browser {
    /// The WebDriver session, for commands that [`Browser`] does not wrap.
    pub driver: WebDriver,
    processes: Processes,
}

impl Browser {
    /// Starts a browser with a profile.
    ///
    /// # Errors
    /// The browser does not start in time.
    pub async fn open(profile: Profile) -> Result<Self> {
        let mut processes = Processes::start(profile)?;
        let port = processes.port()?;
        let capabilities = capabilities(&processes.profile)?;
        let session = WebDriver::new(format!("http://127.0.0.1:{port}"), capabilities);
        let driver = tokio::time::timeout(START_LIMIT, session)
            .await
            .context("Chromium has not started")?
            .context("starting Chromium")?;
        let browser = Self { driver, processes };
        browser.resize(WIDE).await?;
        Ok(browser)
    }

    /// Returns the profile.
    #[must_use]
    pub fn profile(&self) -> &Profile {
        &self.processes.profile
    }

    /// Opens a page and waits until it has loaded.
    ///
    /// # Errors
    /// The page does not load in time.
    pub async fn goto(&self, url: &str) -> Result<()> {
        bounded(&format!("opening {url}"), self.driver.goto(url)).await
    }

    /// Resizes the window.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn resize(&self, size: Size) -> Result<()> {
        let metrics = json!({
            "width": size.width, "height": size.height, "deviceScaleFactor": 1, "mobile": false,
        });
        self.tools("Emulation.setDeviceMetricsOverride", metrics).await.map(drop)
    }

    /// Sets the preferred color scheme.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn prefer(&self, theme: Theme) -> Result<()> {
        // Disables animations, so that checks and screenshots see the final state.
        let features = json!([
            { "name": "prefers-color-scheme", "value": theme.name() },
            { "name": "prefers-reduced-motion", "value": "reduce" },
        ]);
        let media = json!({ "media": "screen", "features": features });
        self.tools("Emulation.setEmulatedMedia", media).await.map(drop)
    }

    /// Returns the visible text of an element.
    ///
    /// # Errors
    /// The element does not exist.
    pub async fn text(&self, css: &str) -> Result<String> {
        bounded(&format!("the text of {css}"), self.find(css).await?.text()).await
    }

    /// Waits until the text of an element contains `part`, and returns the whole text.
    ///
    /// # Errors
    /// The text does not appear in time. The error contains the current text.
    pub async fn shows(&self, css: &str, part: &str) -> Result<String> {
        eventually(&format!("{css} shows {part:?}"), STEP_LIMIT, async || {
            let Ok(text) = self.text(css).await else {
                anyhow::bail!("it is missing from this page: {:?}", self.text("body").await?);
            };
            anyhow::ensure!(text.contains(part), "it shows {text:?}");
            Ok(text)
        })
        .await
    }

    /// Clicks an element. If that opens a page, waits for it to load.
    ///
    /// # Errors
    /// The element does not exist, or it cannot be clicked.
    pub async fn click(&self, css: &str) -> Result<()> {
        bounded(&format!("clicking {css}"), self.find(css).await?.click()).await
    }

    /// Clicks the button or link with this label.
    ///
    /// # Errors
    /// The element does not exist, or it cannot be clicked.
    pub async fn press(&self, words: &str) -> Result<()> {
        // A click goes to coordinates, so it is lost if the layout still changes.
        self.wait_until_loaded().await?;
        let path = format!("//main//*[self::a or self::button][normalize-space()='{words}']");
        let found = bounded(words, self.driver.find(By::XPath(path))).await?;
        bounded(&format!("pressing {words}"), found.click()).await
    }

    /// Replaces the content of a field, or of the editor that replaces it. An editor would close brackets and indent
    /// typed text, so the text is pasted. Only the part from the first special key onwards is typed.
    ///
    /// # Errors
    /// There is no such field.
    pub async fn fill(&self, css: &str, text: &str) -> Result<()> {
        self.wait_until_loaded().await?;
        let special = text.find(|it: char| ('\u{e000}'..='\u{e05d}').contains(&it));
        let (pasted, keys) = text.split_at(special.unwrap_or(text.len()));
        let paste = self.driver.execute(include_str!("paste.js"), vec![json!(css), json!(pasted)]);
        let is_editor: bool = bounded(&format!("pasting into {css}"), paste).await?.convert()?;
        if is_editor {
            return if keys.is_empty() { Ok(()) } else { self.type_keys(keys).await };
        }
        let field = self.find(css).await?;
        bounded(&format!("emptying {css}"), field.clear()).await?;
        bounded(&format!("typing into {css}"), field.send_keys(text)).await
    }

    /// Types into the element that has the focus.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn type_keys(&self, keys: &str) -> Result<()> {
        let focused = bounded("the focused element", self.driver.active_element()).await?;
        bounded("typing", focused.send_keys(keys)).await
    }

    /// Selects a file in a file field.
    ///
    /// # Errors
    /// There is no such field.
    pub async fn choose_file(&self, css: &str, file: &Path) -> Result<()> {
        let field = self.find(css).await?;
        bounded(&format!("a file in {css}"), field.send_keys(file.display().to_string())).await
    }

    /// Runs a script in the page and returns its result.
    ///
    /// # Errors
    /// The script throws an exception or does not finish in time.
    pub async fn script(&self, script: &str) -> Result<Value> {
        let ran = bounded("a script", self.driver.execute(script, Vec::new())).await?;
        Ok(ran.json().clone())
    }

    /// Runs an asynchronous script, which passes its result to the callback in its last argument.
    ///
    /// # Errors
    /// The script throws an exception or does not call the callback in time.
    pub async fn script_that_waits(&self, script: &str) -> Result<Value> {
        let ran = bounded("a script", self.driver.execute_async(script, Vec::new())).await?;
        Ok(ran.json().clone())
    }

    /// Saves a screenshot of the window, or of the whole page if `ROOKERY_FULL_SIZE=1`. Screenshots are only for human
    /// review, so a failed capture is printed and skipped.
    ///
    /// # Errors
    /// The file cannot be written.
    #[allow(clippy::print_stdout)] // Shown in the test output.
    pub async fn shoot(&self, path: &Path) -> Result<()> {
        match self.capture().await {
            Ok(png) => fs::write(path, png).with_context(|| format!("writing {}", path.display())),
            Err(error) => {
                println!("skipped the screenshot {}: {error:#}", path.display());
                Ok(())
            }
        }
    }

    async fn capture(&self) -> Result<Vec<u8>> {
        let script = "const e = document.documentElement; e.scrollTo(0, 0); return [innerWidth, innerHeight, e.scrollHeight];";
        let (width, height, page_height): (u32, u32, u32) =
            serde_json::from_value(self.script(script).await?)?;
        let window = Size { name: "current", width, height };
        let shot_height = scaled(height, page_height.min(SHOT_HEIGHT_MAX));
        if shot_height > height {
            self.resize(Size { height: shot_height, ..window }).await?;
        }
        // Chromium never answers a capture if the page navigates meanwhile. For this WebDriver command, chromedriver
        // activates the tab, sets a timeout and retries. A raw `Page.captureScreenshot` would block the whole session.
        let png = bounded("a screenshot", self.driver.screenshot_as_png()).await;
        if shot_height > height {
            self.resize(window).await?;
        }
        png
    }

    /// Sends a Chrome DevTools Protocol command.
    ///
    /// # Errors
    /// The command fails.
    pub async fn tools(&self, command: &str, parameters: Value) -> Result<Value> {
        bounded(command, self.driver.cdp().send_raw(command, parameters)).await
    }

    /// Waits for a completed download that is not empty and whose name ends in `ending`, and returns its path.
    ///
    /// # Errors
    /// No such download completes in time.
    pub async fn downloaded(&self, ending: &str) -> Result<std::path::PathBuf> {
        let folder = self.profile().downloads();
        eventually(&format!("a download *{ending}"), STEP_LIMIT, async || {
            let files: Vec<_> =
                fs::read_dir(&folder)?.filter_map(|it| Some(it.ok()?.path())).collect();
            // Chromium reserves the final name with an empty file, and then renames the download to it.
            let whole = |file: &&std::path::PathBuf| {
                file.display().to_string().ends_with(ending)
                    && fs::metadata(file).is_ok_and(|it| it.len() > 0)
            };
            files.iter().find(whole).cloned().with_context(|| format!("there are {files:?}"))
        })
        .await
    }

    /// Closes the session, then the driver.
    ///
    /// # Errors
    /// The browser does not close in time.
    pub async fn close(self) -> Result<()> {
        bounded("closing the browser", self.driver.clone().quit()).await
    }

    async fn wait_until_loaded(&self) -> Result<()> {
        eventually("the page has loaded", STEP_LIMIT, async || {
            let state = self.script("return document.readyState").await?;
            anyhow::ensure!(state == "complete", "it is {state}");
            Ok(())
        })
        .await
    }

    async fn find(&self, css: &str) -> Result<WebElement> {
        bounded(&format!("finding {css}"), self.driver.find(By::Css(css.to_owned()))).await
    }
}

impl Drop for Browser {
    /// Does not end the session through the driver, because dropping `processes` kills the driver and the browser.
    fn drop(&mut self) {
        let _ = self.driver.clone().leak(); // Fails if the session is already closed.
    }
}

/// Runs a WebDriver step with a timeout, and adds `what` to its errors.
pub(super) async fn bounded<T, E>(what: &str, step: impl Future<Output = Result<T, E>>) -> Result<T>
where
    E: std::error::Error + Send + Sync + 'static,
{
    let outcome = tokio::time::timeout(STEP_LIMIT, step).await;
    outcome
        .with_context(|| format!("{what}: no answer in {STEP_LIMIT:?}"))?
        .context(what.to_owned())
}

fn capabilities(profile: &Profile) -> Result<Capabilities> {
    let mut chrome = DesiredCapabilities::chrome();
    chrome.set_binary(CHROMIUM)?;
    for flag in FLAGS {
        chrome.add_arg(flag)?;
    }
    // Chromium refuses to start as root with its sandbox.
    if geteuid().is_root() {
        chrome.add_arg("--no-sandbox")?;
    }
    chrome.add_arg(&format!("--user-data-dir={}", profile.home().join("profile").display()))?;
    let preferences = json!({
        "download.default_directory": profile.downloads(),
        "download.prompt_for_download": false,
        "safebrowsing.enabled": false,
    });
    chrome.add_experimental_option("prefs", preferences)?;
    chrome.set_browser_log_level(LoggingPrefsLogLevel::All)?;
    let limit_ms = STEP_LIMIT.as_secs() * 1000 - 5_000;
    let limits = json!({ "pageLoad": limit_ms, "script": limit_ms, "implicit": 0 });
    chrome.set("timeouts", limits)?;
    Ok(chrome.into())
}

/// The driver, its child processes, and the home folder that they use.
struct Processes {
    driver: Child,
    profile: Profile,
}

impl Processes {
    /// Starts the driver in the process group of the test, which nextest kills after a timeout or Ctrl-C.
    fn start(profile: Profile) -> Result<Self> {
        let driver = Command::new(CHROMEDRIVER)
            .arg("--port=0")
            .env("HOME", profile.home())
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("XDG_DATA_HOME")
            .env("TMPDIR", profile.home())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .context("starting chromedriver")?;
        Ok(Self { driver, profile })
    }

    /// Returns the port that the driver chose. The driver prints it when it starts.
    fn port(&mut self) -> Result<u16> {
        let output = self.driver.stdout.take().context("the output of chromedriver")?;
        let (tell, receiver) = mpsc::channel();
        // Keeps reading to the end, so that the driver never blocks on a full pipe.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let port = line.rsplit_once("started successfully on port ");
                if let Some(port) =
                    port.and_then(|(_, port)| port.trim_end_matches('.').parse().ok())
                {
                    let _ = tell.send(port); // Fails if startup has timed out.
                }
            }
        });
        receiver.recv_timeout(START_LIMIT).context("chromedriver does not tell its port")
    }
}

impl Drop for Processes {
    /// Kills the driver and the browser, whose processes have the home folder in their command line.
    fn drop(&mut self) {
        let _ = self.driver.kill(); // Fails if the driver has already exited.
        let _ = self.driver.wait();
        let home = self.profile.home().display().to_string();
        for pid in started_with(&home) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Returns the processes whose command line contains `folder`, which only this test uses.
fn started_with(folder: &str) -> Vec<Pid> {
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let names = processes.filter_map(|it| it.ok()?.file_name().into_string().ok());
    let ids = names.filter_map(|name| name.parse::<i32>().ok());
    let named = |id: &i32| {
        let line = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(folder)
    };
    ids.filter(named).filter_map(Pid::from_raw).collect()
}
