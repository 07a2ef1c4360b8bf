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
    api::{Finding, Member, Status, Usage},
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
    trouble: Option<String>,
}

impl Snapshot {
    /// Inserts an event by time. Events arrive in order only per node.
    fn add_event(&mut self, event: Event) {
        let before = self.events.iter().take_while(|known| known.at_ms > event.at_ms).count();
        self.events.insert(before, event);
        self.events.truncate(EVENTS_KEPT);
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

/// Keeps traffic and findings current. The status request reports connection errors.
async fn survey(endpoint: &Endpoint, snapshot: &RefCell<Snapshot>) {
    let mut last: Option<(Usage, Instant)> = None;
    loop {
        let now = Instant::now();
        let (usage, status) = tokio::join!(endpoint.get("usage", &[]), endpoint.get("status", CHECK));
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
    let snapshot = RefCell::new(Snapshot { status: Some(status), members, ..Snapshot::default() });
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
    let rows = snapshot.members.len() as u16;
    let parts = [Constraint::Length(lines), Constraint::Max(rows + 3), Constraint::Min(3), Constraint::Length(1)];
    let [top, members, events, bottom] = Layout::vertical(parts).areas(frame.area());
    frame.render_widget(summary, top);

    let header = Row::new(["NAME", "STATE", "KEYS", "ACCEPTING", "VERSION", "ADDRESS"]);
    let row = |member: &Member| {
        let row = Row::new([
            with_zone(member.name.as_str(), member.zone.as_ref()),
            member.state.to_string(),
            member.keys.to_string(),
            yes_no(member.accepting),
            member.version.clone().unwrap_or_default(),
            member.address.to_string(),
        ]);
        if &*member.state == "serving" { row } else { row.style(Color::Yellow) }
    };
    let widths = [Constraint::Fill(2), Constraint::Max(10), Constraint::Max(10), Constraint::Max(10)]
        .into_iter()
        .chain([Constraint::Max(10), Constraint::Fill(2)]);
    let table = Table::new(snapshot.members.iter().map(row), widths).header(header.style(Modifier::DIM));
    frame.render_widget(table.block(Block::bordered().title("Members")), members);

    let lines: Vec<Line<'_>> = snapshot.events.iter().map(|event| Line::from(visible(&line(event)))).collect();
    frame.render_widget(
        Paragraph::new(lines).wrap(Wrap { trim: true }).block(Block::bordered().title("Events")),
        events,
    );
    frame.render_widget(Line::from("q: quit").style(Modifier::DIM), bottom);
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
        lines.push(Line::from(format!(
            "{}: members {}, keys {}, under-replicated {}, fetching {}; {state}",
            status.node, status.members, status.keys, status.under_replicated, status.fetching
        )));
        lines.extend(snapshot.traffic.clone().map(Line::from));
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
