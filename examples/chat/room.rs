//! The actors of the chat: a room, and a bot that answers slowly without holding it up.

use std::{collections::VecDeque, time::Duration};

use datad_gossip::{durable, durable_actors::Context};
use serde::{Deserialize, Serialize};

/// Each post saves the whole state, so the state has to stay small. Private lines are counted separately, or they would push out the
/// lines that everyone sees.
const LINES_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 2_000;
const BOT: &str = "bot";
const WORD_TIME: Duration = Duration::from_millis(300);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Room {
    lines: VecDeque<Line>,
    last_number: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Line {
    number: u64,
    author: String,
    text: String,
    /// The only other user who sees it, after `/tell NAME`.
    recipient: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("A name and its text may have {TEXT_BYTES_MAX} bytes.")]
    TooLong,
    #[error("The only command is /tell NAME TEXT.")]
    UnknownCommand,
}

#[durable(name = "room", id = ())]
impl Room {
    pub(crate) async fn post(
        &mut self,
        context: &Context,
        author: String,
        text: String,
    ) -> anyhow::Result<Result<(), Refusal>> {
        if author.len() + text.len() > TEXT_BYTES_MAX {
            return Ok(Err(Refusal::TooLong));
        }
        let text = text.trim();
        match parse_tell(text) {
            Some((recipient, secret)) => self.add(author, secret.to_owned(), Some(recipient.to_owned())),
            // A mistyped command must not make a secret public.
            None if text.starts_with('/') => return Ok(Err(Refusal::UnknownCommand)),
            None => self.add(author, text.to_owned(), None),
        }
        if let Some(question) = text.strip_prefix("@bot ") {
            self.add(BOT.to_owned(), String::new(), None);
            context.to::<Bot>(&self.last_number).answer(question.to_owned())?;
        }
        Ok(Ok(()))
    }

    async fn add_word(&mut self, line: u64, word: String) {
        if let Some(line) = self.lines.iter_mut().find(|other| other.number == line) {
            line.text += &word;
            line.text.push(' ');
        }
    }
}

impl Room {
    /// Returns the lines that `user` may read.
    pub(crate) fn lines_for(&self, user: &str) -> Vec<&Line> {
        let is_visible =
            |line: &&Line| line.author == user || line.recipient.as_deref().is_none_or(|name| name == user);
        self.lines.iter().filter(is_visible).collect()
    }

    fn add(&mut self, author: String, text: String, recipient: Option<String>) {
        self.last_number += 1;
        let is_private = recipient.is_some();
        self.lines.push_back(Line { number: self.last_number, author, text, recipient });
        let places = (0..self.lines.len()).filter(|place| self.lines[*place].recipient.is_some() == is_private);
        if let Some(oldest) = places.rev().nth(LINES_MAX) {
            self.lines.remove(oldest);
        }
    }
}

/// Returns the name and the text of `/tell NAME TEXT`.
fn parse_tell(text: &str) -> Option<(&str, &str)> {
    let (command, rest) = text.split_once(char::is_whitespace)?;
    let (recipient, secret) = rest.trim_start().split_once(char::is_whitespace)?;
    command.eq_ignore_ascii_case("/tell").then_some((recipient, secret.trim_start()))
}

/// Writes the line whose number is its id. It stands for a language model, and only turns the question around.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Bot {
    /// The words that are left, the next one last.
    words: Vec<String>,
}

#[durable(name = "bot", id = u64)]
impl Bot {
    async fn answer(&mut self, context: &Context, question: String) -> anyhow::Result<()> {
        self.words = question.split_whitespace().chain(["Backwards:"]).map(str::to_owned).collect();
        Ok(context.timer::<Self>("next", WORD_TIME).say_next()?)
    }

    /// Each word is a save of its own, so another node continues the answer after a crash.
    async fn say_next(&mut self, context: &Context) -> anyhow::Result<()> {
        let Some(word) = self.words.pop() else {
            context.delete();
            return Ok(());
        };
        context.to::<Room>(&()).add_word(context.id()?, word)?;
        Ok(context.timer::<Self>("next", WORD_TIME).say_next()?)
    }
}
