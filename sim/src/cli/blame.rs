//! Shows when the failure of a seed was caused, what happened then, and from when on it was inevitable.

use std::{collections::BTreeMap, time::Duration};

use datad_sim::{
    Options, Outcome,
    model::{Event, Onset, What as Happened},
    run::{
        self,
        blame::{Blame, Inevitable, Share},
    },
    trace::Keep,
};
use indicatif::{ProgressBar, ProgressStyle};

use super::{What, status};

/// The most lines of one list.
const LINES_MAX: usize = 40;
/// What happens this long before and after the cause is shown.
const AROUND: Duration = Duration::from_millis(500);

pub(crate) fn tell(what: &What, seed: u64, tries: u32, brief: bool) -> anyhow::Result<u8> {
    let options = what.options(seed)?;
    let keep = if brief { Keep::Story } else { Keep::All };
    let whole = run::run(&Options { keep, decisions: !brief, ..options.clone() });
    println!("{}", whole.line());
    let Some(violation) = &whole.violation else {
        println!("nothing to blame: this seed does not fail");
        return Ok(0);
    };
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {pos} branch points, {elapsed}").expect("a valid template"));
    let blame = Blame {
        options: &options,
        violation,
        story: &whole.events,
        end: whole.virtual_time,
        tries,
        tried: &|_| bar.inc(1),
    };
    let inevitable = (!brief).then(|| blame.inevitable());
    let cause = blame.cause(inevitable.as_ref());
    bar.finish_and_clear();
    let why = match violation.onset {
        Onset::Now => "a node violated the property at that time",
        Onset::Since(_) => "the property has been violated since then",
        Onset::Unknown => "by then, the failure was inevitable",
    };
    println!("The cause is most likely at {:.3} s: {why}.", cause.as_secs_f64());
    if let Some(inevitable) = inevitable {
        let before = cause.saturating_sub(AROUND);
        let after = cause + AROUND;
        plot(&inevitable);
        show(&whole, &violation.detail, before, after);
        if let Some(key) = violation.key() {
            show_key(&whole, key, before, after);
        }
    }
    Ok(status(&whole))
}

fn plot(Inevitable { shares, between: (before, after) }: &Inevitable) {
    println!("Runs that fail the same way when reseeded at each time, with no further scripted events:");
    for Share { at, failed, of } in shares {
        let bar = "#".repeat((20 * failed / of) as usize);
        println!("  {:>8.3} s  {bar:<20}  {failed} of {of}", at.as_secs_f64());
    }
    if before.is_zero() {
        println!("The failure was inevitable from the start of the run.");
    } else {
        let before = before.as_secs_f64();
        let after = after.as_secs_f64();
        println!("The failure was still avoidable at {before:.3} s, and inevitable by {after:.3} s.");
    }
}

/// What happened between two moments, and how things were then.
fn show(whole: &Outcome, detail: &str, before: Duration, after: Duration) {
    let so_far: Vec<&Event> = whole.events.iter().take_while(|event| event.at <= after).collect();
    let mut faults = BTreeMap::new();
    let mut claims = BTreeMap::new();
    for event in &so_far {
        match &event.what {
            Happened::Fault { number, .. } => {
                faults.insert(*number, *event);
            }
            Happened::Over { number } if event.at <= before => {
                faults.remove(number);
            }
            Happened::Claim { machine, key, state } if names(detail, key) => {
                claims.insert((key, machine), *state);
            }
            _ => {}
        }
    }
    list("Faults at the time of the cause", faults.values().map(ToString::to_string));
    list("Claims at that time", claims.iter().map(|((key, machine), state)| format!("{machine} {state} ({key})")));
    let mut sent = BTreeMap::new();
    let mut story = Vec::new();
    for event in so_far.into_iter().filter(|event| event.at > before) {
        match &event.what {
            Happened::Datagram { from, to, .. } => *sent.entry((from.ip(), to.ip())).or_insert(0) += 1,
            _ => story.push(event),
        }
    }
    list("Events within half a second of the cause", story.iter().map(ToString::to_string));
    let between = whole.decisions.iter().filter(|decision| decision.at > before && decision.at <= after);
    let is_about = |key: &String| claims.is_empty() || names(detail, key);
    let decided = between.filter(|decision| decision.key.as_ref().is_none_or(is_about));
    list("Node decisions and messages in that interval", decided.map(ToString::to_string));
    list("Datagrams in that interval", sent.iter().map(|((from, to), count)| format!("{from} to {to}: {count}")));
}

/// What nodes decided about a key around two moments. A wrong decision may lie on either side: it may do harm only with a later
/// request, or follow a fault only after a timeout.
fn show_key(whole: &Outcome, key: &str, before: Duration, after: Duration) {
    let story = || whole.decisions.iter().filter(|decision| decision.key.as_deref() == Some(key));
    let earlier: Vec<_> = story().filter(|decision| decision.at <= before).collect();
    let latest = &earlier[earlier.len().saturating_sub(LINES_MAX / 2)..];
    list(&format!("Most recent earlier decisions about {key}"), latest.iter().map(ToString::to_string));
    let later = story().filter(|decision| decision.at > after);
    list(&format!("Later decisions about {key}"), later.map(ToString::to_string));
}

fn list(title: &str, lines: impl Iterator<Item = String>) {
    let lines: Vec<String> = lines.collect();
    println!("{title}:{}", if lines.is_empty() { " none" } else { "" });
    for line in lines.iter().take(LINES_MAX) {
        println!("  {line}");
    }
    if lines.len() > LINES_MAX {
        println!("  and {} more", lines.len() - LINES_MAX);
    }
}

/// Whether a text is about this key.
fn names(detail: &str, key: &str) -> bool {
    let is_word = |place: usize| !detail[place + key.len()..].starts_with(|next: char| next.is_ascii_alphanumeric());
    detail.match_indices(key).any(|(place, _)| is_word(place))
}
