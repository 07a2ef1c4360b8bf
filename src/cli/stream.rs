//! A reader for server-sent events.

use std::time::Duration;

use reqwest::Response;

/// Nodes send keep-alive comments more often than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// One event.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) id: Option<String>,
    pub(super) data: String,
}

/// The event stream of a response.
pub(super) struct Messages {
    response: Response,
    text: Vec<u8>,
}

impl Messages {
    pub(super) fn of(response: Response) -> Self {
        Self { response, text: Vec::new() }
    }

    /// Returns the next event, or `None` if the stream has ended or failed.
    pub(super) async fn next(&mut self) -> Option<Message> {
        let mut message = Message::default();
        loop {
            while let Some(end) = self.text.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.text.drain(..=end).collect();
                if add(&mut message, String::from_utf8_lossy(&line).trim_end()) && !message.data.is_empty() {
                    return Some(message);
                }
            }
            let part = tokio::time::timeout(IDLE_TIMEOUT, self.response.chunk()).await;
            self.text.extend_from_slice(&part.ok()?.ok()??);
        }
    }
}

/// Adds a line to the event, and returns whether the event is complete.
fn add(message: &mut Message, line: &str) -> bool {
    match line.split_once(':').map(|(field, value)| (field, value.strip_prefix(' ').unwrap_or(value))) {
        Some(("id", id)) => message.id = Some(id.to_owned()),
        Some(("data", data)) => message.data.push_str(data),
        _ => {}
    }
    line.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_ends_with_an_empty_line() {
        let mut message = Message::default();
        let ends = [": comment", "id: 7-n1", "data: {\"a\":1}", ""].map(|line| add(&mut message, line));
        assert_eq!(ends, [false, false, false, true]);
        assert_eq!(message, Message { id: Some("7-n1".into()), data: "{\"a\":1}".into() });
    }
}
