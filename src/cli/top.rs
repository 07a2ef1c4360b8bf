//! The `top` command: a live terminal view of the cluster, as one node sees it.

mod traffic;

use std::{
    cell::RefCell,
    collections::VecDeque,
    io::{IsTerminal, stdout},
    pin::pin,
    time::Duration,
};

use clap::Args;
use datad_gossip::{
    Event,
    internal::api::{App, Finding, Member, Status, Usage},
};
use futures::StreamExt;
use ratatui::{
    Frame,
    buffer::Buffer,
    crossterm::event::{Event as Input, EventStream, KeyCode, KeyEvent, KeyModifiers},
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style},
    text::Line,
    widgets::{Block, Paragraph, Row, Table, Widget, Wrap},
};
use tokio::time::{Instant, interval, sleep};

use super::{
    app_tables::{self, Rows},
    ask::typed,
    endpoint::Endpoint,
    events::{follow, line},
    failure::Failure,
    locate::with_zone,
    status::CHECK,
    table::{bytes_text, visible, yes_no},
};

/// How often to fetch the cluster's state.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to fetch traffic and findings, for which the node asks all members.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);
const FINDINGS_SHOWN: usize = 4;
/// The lines that the frame of a panel takes.
const BORDERS: u16 = 2;
/// How often to redraw.
const FRAME_INTERVAL: Duration = Duration::from_millis(250);
/// How far back the events go.
const EVENT_HISTORY: Duration = Duration::from_secs(3_600);
/// Enough events to fill a tall window.
const EVENTS_KEPT: usize = 200;

#[derive(Args)]
#[command(after_help = "Example:\n  datad-gossip top --at http://10.0.0.1:8400")]
pub(crate) struct Top {
    #[command(flatten)]
    endpoint: Endpoint,
}

/// The latest known state.
#[derive(Default)]
struct Snapshot {
    status: Option<Status>,
    members: Vec<Member>,
    /// Newest first.
    events: VecDeque<Event>,
    traffic: Option<String>,
    findings: Vec<Finding>,
    app: Option<App>,
    /// Whether the user has asked for the other rows of caches and actors than those that fit.
    has_switched_rows: bool,
    /// The lines by which those tables are scrolled.
    scroll: u16,
    trouble: Option<String>,
}

impl Snapshot {
    /// Inserts an event by time. Events arrive in order only per node.
    fn add_event(&mut self, event: Event) {
        let before = self.events.iter().take_while(|known| known.at_ms > event.at_ms).count();
        self.events.insert(before, event);
        self.events.truncate(EVENTS_KEPT);
    }

    fn has_keys(&self) -> bool {
        self.app.as_ref().is_none_or(|app| app.has_keys)
    }

    /// Returns the tables of caches and actors: by node if that fits into `height`, unless the user has switched.
    fn app_text(&self, height: u16) -> String {
        let Some(app) = &self.app else { return String::new() };
        let by_node = app_tables::text(app, Rows::ByNode);
        let fits = by_node.lines().count() <= height.into();
        if fits == self.has_switched_rows { app_tables::text(app, Rows::Totals) } else { by_node }
    }

    fn press(&mut self, key: KeyCode) {
        let lines = self.app.as_ref().map_or(0, |app| app_tables::text(app, Rows::ByNode).lines().count());
        match key {
            KeyCode::Char('n') => {
                self.has_switched_rows = !self.has_switched_rows;
                self.scroll = 0;
            }
            KeyCode::Down if usize::from(self.scroll) < lines => self.scroll = self.scroll.saturating_add(1),
            KeyCode::Up => self.scroll = self.scroll.saturating_sub(1),
            _ => {}
        }
    }

    fn update(&mut self, result: anyhow::Result<(Status, Vec<Member>)>) {
        match result {
            Ok((status, members)) => {
                self.status = Some(status);
                self.members = members;
                self.trouble = None;
            }
            Err(error) => self.trouble = Some(format!("{error:#}")),
        }
    }
}

async fn ask(endpoint: &Endpoint) -> anyhow::Result<(Status, Vec<Member>)> {
    let status = typed(endpoint.get("status", &[]).await?)?;
    Ok((status, typed(endpoint.get("members", &[]).await?)?))
}

/// Keeps traffic, findings, caches and actors current. The status request reports connection errors.
async fn survey(endpoint: &Endpoint, snapshot: &RefCell<Snapshot>) {
    let mut last: Option<(Usage, Instant)> = None;
    loop {
        let now = Instant::now();
        let (usage, status, app) =
            tokio::join!(endpoint.get("usage", &[]), endpoint.get("status", CHECK), endpoint.get("app", &[]));
        if let Ok(app) = app.and_then(typed) {
            snapshot.borrow_mut().app = Some(app);
        }
        let usage: Option<Usage> = usage.ok().and_then(|json| typed(json).ok());
        let status: Option<Status> = status.ok().and_then(|json| typed(json).ok());
        snapshot.borrow_mut().findings = status.and_then(|status| status.findings).unwrap_or_default();
        snapshot.borrow_mut().traffic =
            last.zip(usage.as_ref()).and_then(|((before, then), after)| traffic::text(&before, after, now - then));
        last = usage.map(|usage| (usage, now));
        sleep(SURVEY_INTERVAL).await;
    }
}

pub(super) async fn top(top: &Top) -> Result<(), Failure> {
    if !stdout().is_terminal() {
        return Err(Failure::Usage("`top` needs a terminal; in scripts, use `status --json` or `watch --json`".into()));
    }
    let (status, members) = ask(&top.endpoint).await?;
    let app = top.endpoint.get("app", &[]).await.and_then(typed).ok();
    let snapshot = RefCell::new(Snapshot { status: Some(status), members, app, ..Snapshot::default() });
    let mut following = pin!(follow(&top.endpoint, "", EVENT_HISTORY, |item| {
        // The next status request reports connection errors.
        if let Ok((_, event)) = item {
            snapshot.borrow_mut().add_event(event);
        }
        Ok(())
    }));
    // Poll concurrently, so that an unresponsive node does not block the keyboard.
    let mut asking = pin!(async {
        loop {
            sleep(POLL_INTERVAL).await;
            let result = ask(&top.endpoint).await;
            snapshot.borrow_mut().update(result);
        }
    });
    let mut surveying = pin!(survey(&top.endpoint, &snapshot));
    let mut keys = EventStream::new();
    let mut frames = interval(FRAME_INTERVAL);
    let mut terminal = ratatui::init();
    let ended = loop {
        tokio::select! {
            _ = frames.tick() => {
                if let Err(error) = terminal.draw(|frame| draw(frame, &snapshot.borrow())) {
                    break Err(anyhow::Error::from(error).into());
                }
            }
            input = keys.next() => match input {
                Some(Ok(Input::Key(key))) if is_quit(&key) => break Ok(()),
                Some(Ok(Input::Key(key))) if key.is_press() => snapshot.borrow_mut().press(key.code),
                Some(Ok(_)) => {}
                Some(Err(_)) | None => break Ok(()),
            },
            ended = &mut following => break ended,
            () = &mut asking => {}
            () = &mut surveying => {}
        }
    };
    ratatui::restore();
    ended
}

fn is_quit(key: &KeyEvent) -> bool {
    let interrupts = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    interrupts || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}

fn draw(frame: &mut Frame<'_>, snapshot: &Snapshot) {
    let summary = Paragraph::new(summary(snapshot)).wrap(Wrap { trim: true });
    let lines = height(&summary, frame.area());
    let [top, body, bottom] =
        Layout::vertical([Constraint::Length(lines), Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
    frame.render_widget(summary, top);

    let members_height = snapshot.members.len() as u16 + 3;
    let room = body.height.saturating_sub(members_height.min(body.height / 3) + BORDERS);
    let tables = snapshot.app_text(room);
    let length = u16::try_from(tables.lines().count()).unwrap_or(u16::MAX);
    let app_height = if length == 0 { 0 } else { length.min(room) + BORDERS };
    let [app, rest] = Layout::vertical([Constraint::Length(app_height), Constraint::Fill(1)]).areas(body);
    let scroll = snapshot.scroll.min(length.saturating_sub(room));
    let block = Block::bordered().title("Caches and actors");
    frame.render_widget(Paragraph::new(tables).scroll((scroll, 0)).block(block), app);

    let events_height = if length == 0 { 3 } else { 0 };
    let [members, events] =
        Layout::vertical([Constraint::Max(members_height), Constraint::Min(events_height)]).areas(rest);
    draw_members(frame, snapshot, members);

    let lines: Vec<Line<'_>> = snapshot.events.iter().map(|event| Line::from(visible(&line(event)))).collect();
    frame.render_widget(
        Paragraph::new(lines).wrap(Wrap { trim: true }).block(Block::bordered().title("Events")),
        events,
    );
    let keys = if length == 0 { "q: quit" } else { "q: quit   n: totals or each node   up, down: scroll" };
    frame.render_widget(Line::from(keys).style(Modifier::DIM), bottom);
}

fn draw_members(frame: &mut Frame<'_>, snapshot: &Snapshot, area: Rect) {
    let header = Row::new(columns(snapshot, ["NAME", "STATE", "KEYS", "ACCEPTING", "VERSION", "ADDRESS"]));
    let row = |member: &Member| {
        let row = Row::new(columns(
            snapshot,
            [
                with_zone(member.name.as_str(), member.zone.as_ref()),
                member.state.to_string(),
                member.keys.to_string(),
                yes_no(member.accepting),
                member.version.clone().unwrap_or_default(),
                member.address.to_string(),
            ],
        ));
        if &*member.state == "serving" { row } else { row.style(Color::Yellow) }
    };
    let narrow = Constraint::Max(10);
    let widths = columns(snapshot, [Constraint::Fill(2), narrow, narrow, narrow, narrow, Constraint::Fill(2)]);
    let table = Table::new(snapshot.members.iter().map(row), widths).header(header.style(Modifier::DIM));
    frame.render_widget(table.block(Block::bordered().title("Members")), area);
}

/// Returns the cells of a member's row that apply.
fn columns<T>(snapshot: &Snapshot, [name, state, keys, accepting, version, address]: [T; 6]) -> Vec<T> {
    if snapshot.has_keys() {
        vec![name, state, keys, accepting, version, address]
    } else {
        vec![name, state, version, address]
    }
}

/// Measures a wrapped paragraph by rendering it, because `Paragraph::line_count` is unstable.
fn height(paragraph: &Paragraph<'_>, area: Rect) -> u16 {
    let mut buffer = Buffer::empty(area);
    paragraph.render(area, &mut buffer);
    area.rows().filter(|row| row.positions().any(|position| buffer[position].symbol() != " ")).count() as u16
}

/// Renders the summary and any warnings.
fn summary(snapshot: &Snapshot) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    if let Some(status) = &snapshot.status {
        let dead: Vec<_> =
            snapshot.members.iter().filter(|one| one.is_missing()).map(|one| one.name.as_str()).collect();
        let state = match status.converged {
            false => "converging",
            true if dead.is_empty() && !snapshot.findings.iter().any(Finding::is_problem) => "converged",
            true => "needs attention",
        };
        let Status { node, members, keys, under_replicated, fetching, .. } = status;
        if snapshot.has_keys() {
            let keys = format!("keys {keys}, under-replicated {under_replicated}, fetching {fetching}");
            lines.push(Line::from(format!("{node}: members {members}, {keys}; {state}")));
            lines.extend(snapshot.traffic.clone().map(Line::from));
        } else {
            lines.push(Line::from(format!("{node}: members {members}; {state}")));
        }
        let disk = status.disk.as_ref();
        lines.extend(disk.map(|disk| {
            Line::from(format!("disk of {}: {} of {} used", status.node, bytes_text(disk.used), bytes_text(disk.total)))
        }));
        let warning = status.waiting_for.iter().map(|what| format!("waiting for {what}"));
        let warning = (!dead.is_empty()).then(|| format!("dead: {}", dead.join(", "))).into_iter().chain(warning);
        let is_found = snapshot.findings.iter().any(|finding| finding.kind == "origin");
        let warning = warning.chain(status.origin_problems.first().filter(|_| !is_found).map(ToString::to_string));
        let warning = warning.chain(status.repairs_paused.clone()).chain(status.trouble.clone());
        lines.extend(warning.map(|warning| Line::styled(visible(&warning), Color::Yellow)));
    }
    lines.extend(finding_lines(&snapshot.findings));
    let alarm = Style::new().fg(Color::Red).add_modifier(Modifier::BOLD);
    lines.extend(snapshot.trouble.iter().map(|trouble| Line::styled(visible(trouble), alarm)));
    lines
}

fn finding_lines(findings: &[Finding]) -> Vec<Line<'static>> {
    // The summary names the dead members.
    let mut findings = Vec::from_iter(findings.iter().filter(|finding| finding.kind != "dead"));
    findings.sort_by_key(|finding| !finding.is_problem());
    let mut lines = Vec::new();
    for finding in findings.iter().take(FINDINGS_SHOWN) {
        let color = if finding.is_problem() { Color::Yellow } else { Color::Reset };
        lines.push(Line::styled(visible(&finding.message), color));
    }
    if findings.len() > FINDINGS_SHOWN {
        lines.push(Line::from(format!("and {} more; run doctor", findings.len() - FINDINGS_SHOWN)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use ratatui::{Terminal, backend::TestBackend};
    use serde_json::json;

    use super::*;

    fn snapshot() -> Snapshot {
        let status = json!({
            "node": "n1", "members": 3, "keys": 1204, "under_replicated": 2, "fetching": 1, "converged": false,
            "disk": { "used": 3_u64 << 30, "total": 20_u64 << 30 },
        });
        let member = |name: &str, state: &str| {
            json!({
                "name": name, "incarnation": 1, "address": "10.0.0.1:8400", "http": null, "state": state, "weight": 100,
                "accepting": true, "keys": 803, "version": "0.1.0",
            })
        };
        let mut snapshot = Snapshot {
            status: Some(serde_json::from_value(status).unwrap()),
            members: vec![typed(member("n1", "serving")).unwrap(), typed(member("n2", "dead")).unwrap()],
            ..Snapshot::default()
        };
        for (id, text) in [(2, "a/b was\u{1b}[31m copied"), (1, "n2 is dead")] {
            let event =
                json!({ "id": id, "node": "n1", "at_ms": id * 1_000, "event": "copied", "key": null, "text": text });
            snapshot.add_event(serde_json::from_value(event).unwrap());
        }
        snapshot
    }

    fn drawn(snapshot: &Snapshot, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(frame, snapshot)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn the_screen_shows_the_cluster_its_members_and_the_last_events_first() {
        let screen = drawn(&snapshot(), 100, 16);
        let lines: Vec<&str> = screen.lines().map(|line| line.trim_matches('"').trim_end()).collect();
        let at = |text: &str| lines.iter().position(|line| line.contains(text)).unwrap_or_else(|| panic!("{screen}"));
        assert!(lines[0].starts_with("n1: members 3, keys 1204, under-replicated 2, fetching 1;"), "{screen}");
        assert!(lines[1].contains("3.0 GiB of 20.0 GiB"), "{screen}");
        let order =
            [at("NAME"), at("serving"), at("dead  "), at("was\u{fffd}[31m copied"), at("n2 is dead"), at("q: quit")];
        assert!(order.is_sorted(), "{screen}");
    }

    #[test]
    fn caches_replace_the_figures_of_keys_and_have_rows_by_node_if_those_fit() {
        let figures = json!({
            "entries": 500, "bytes": 2048, "max_bytes": 4096, "hits": 3, "misses": 1, "stale_reads": 0, "loads": 1,
            "load_errors": 0, "evictions": 0, "invalidations": 0,
        });
        let nodes = serde_json::Map::from_iter((0..9).map(|number| (format!("pod-{number}"), figures.clone())));
        let caches = [json!({ "name": "users", "version": 1, "total": figures, "nodes": nodes })];
        let app = json!({ "has_keys": false, "shows_ids": false, "caches": caches, "actors": [], "missing": [] });
        let mut snapshot = Snapshot { app: Some(typed(app).unwrap()), ..snapshot() };
        let tall = drawn(&snapshot, 80, 40);
        assert!(["users", "500", "75 %", "pod-8", "serving"].iter().all(|text| tall.contains(text)), "{tall}");
        assert!(!["keys", "KEYS", "ACTOR TYPE"].iter().any(|text| tall.contains(text)), "{tall}");
        let short = drawn(&snapshot, 80, 16);
        assert!(short.contains("users") && !short.contains("pod-"), "{short}");
        snapshot.press(KeyCode::Char('n'));
        assert!(drawn(&snapshot, 80, 16).contains("pod-0"));
        (0..20).for_each(|_| snapshot.press(KeyCode::Down));
        assert!(drawn(&snapshot, 80, 16).contains("pod-8"));
        drawn(&snapshot, 1, 1);
    }

    #[test]
    fn a_dead_member_or_a_finding_is_not_called_converged() {
        let mut snapshot = snapshot();
        snapshot.status.as_mut().unwrap().converged = true;
        assert!(drawn(&snapshot, 100, 20).contains("needs attention"));
        snapshot.members.pop();
        assert!(drawn(&snapshot, 100, 20).contains("converged"));
        let finding = json!({ "severity": "warning", "kind": "degraded", "message": "a disk fails", "advice": "" });
        snapshot.findings = vec![typed(finding).unwrap(); FINDINGS_SHOWN + 2];
        let screen = drawn(&snapshot, 100, 20);
        assert!(["needs attention", "a disk fails", "and 2 more"].iter().all(|text| screen.contains(text)), "{screen}");
    }

    #[test]
    fn a_narrow_window_wraps_the_headline_and_the_warnings() {
        let mut snapshot = snapshot();
        snapshot.status.as_mut().unwrap().node = "datad-gossip-12-europe-west4".parse().unwrap();
        snapshot.trouble = Some(format!("{}finally", "a long reason ".repeat(8)));
        for width in [40, 80] {
            let screen = drawn(&snapshot, width, 24);
            assert!(["converging", "dead: n2", "finally"].iter().all(|text| screen.contains(text)), "{screen}");
        }
    }

    #[test]
    fn trouble_shows_in_a_window_of_any_size() {
        let mut snapshot = snapshot();
        snapshot.trouble = Some("cannot reach the node".into());
        assert!(drawn(&snapshot, 60, 12).contains("cannot reach the node"));
        for (width, height) in [(1, 1), (5, 40), (200, 2)] {
            drawn(&snapshot, width, height);
        }
    }
}
