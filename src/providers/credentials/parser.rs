//! Parses a credentials file in either format. No message quotes the file.

use std::{path::Path, sync::Arc};

use http::HeaderValue;

use super::{
    entry::{Entry, Secret, basic},
    netrc::{self, Machine},
};
use crate::{
    providers::app_key::AppKey,
    syntax::lines::{Dialect, Line, ParseError, Word, lines},
    util::header::header_value,
};

#[derive(Default)]
pub(super) struct Parser {
    pub(super) entries: Vec<Entry>,
    pub(super) default: Option<Secret>,
    pub(super) warnings: Vec<ParseError>,
}

impl Parser {
    pub(super) fn run(text: &str) -> Result<Self, ParseError> {
        let mut parser = Self::default();
        if netrc::is_netrc(text) {
            netrc::parse(text)?.into_iter().try_for_each(|machine| parser.machine(machine))?;
        } else {
            lines(text).try_for_each(|line| parser.line(line))?;
        }
        Ok(parser)
    }

    fn machine(&mut self, Machine { name, is_default, login, password }: Machine) -> Result<(), ParseError> {
        let password = password.ok_or_else(|| name.error("this entry has no password"))?;
        let secret = Secret::Header(basic(&login, &password).map_err(|reason| name.error(reason))?);
        if is_default {
            self.default.get_or_insert(secret);
            return Ok(());
        }
        self.add(&name, secret)
    }

    fn line(&mut self, mut line: Line<'_>) -> Result<(), ParseError> {
        let Some(host) = line.next_word(Dialect::List) else { return Ok(()) };
        let after_host = line.clone();
        let user = match line.next_word(Dialect::List) {
            Some(user) if !line.rest().is_empty() => user.text,
            // Two separators in a row enclose an empty user, which some hosts expect with a token.
            Some(_) if after_host.rest().chars().take(2).all(char::is_whitespace) => {
                self.warnings.push(host.error("the user is empty; if that is intended, write HOST \"\" PASSWORD"));
                line = after_host;
                String::new()
            }
            _ => return Err(host.error("expected HOST USER PASSWORD, HOST bearer: TOKEN or HOST helper COMMAND")),
        };
        self.warnings.extend(lint(&host.text, &user, &line).map(|warning| host.error(warning)));
        self.add(&host, secret(&user, line).map_err(|reason| host.error(reason))?)
    }

    fn add(&mut self, host: &Word, secret: Secret) -> Result<(), ParseError> {
        let entry = Entry::new(&host.text, secret).map_err(|reason| host.error(reason))?;
        if entry.host.contains('*') {
            self.warnings.push(host.error("this entry matches nothing, because hosts have no wildcards"));
        } else if self.entries.iter().any(|other| other.host == entry.host && other.port == entry.port) {
            self.warnings.push(host.error("this entry replaces an earlier one for the same host"));
        }
        self.entries.push(entry);
        Ok(())
    }
}

/// Parses the rest of a line, after the user or a keyword in its place.
fn secret(user: &str, mut line: Line<'_>) -> Result<Secret, String> {
    let rest = line.rest().trim_start();
    Ok(match user {
        "helper" => Secret::Helper(rest.to_owned()),
        "app" => {
            let id = line.next_word(Dialect::List).filter(|_| !line.rest().is_empty());
            let id = id.ok_or("expected HOST app ID FILE")?;
            Secret::App(Arc::new(AppKey::read(&id.text, Path::new(&line.value()))?))
        }
        // No user name contains a colon, so these keywords cannot shadow one.
        _ if user.eq_ignore_ascii_case("bearer:") => Secret::Header(sensitive(&format!("Bearer {rest}"))?),
        _ if user.eq_ignore_ascii_case("authorization:") => Secret::Header(sensitive(rest)?),
        _ => Secret::Header(basic(user, rest)?),
    })
}

fn lint(host: &str, user: &str, secret: &Line<'_>) -> Option<&'static str> {
    match user {
        "helper" | "app" => None,
        _ if host == "machine" => Some("a netrc entry has no effect after lines of HOST USER PASSWORD"),
        _ if user.eq_ignore_ascii_case("bearer") => {
            Some("`bearer` is sent as a user name; for a token, write `bearer:`")
        }
        _ if secret.rest().split_whitespace().skip(1).any(|word| word.starts_with('#')) => {
            Some("the text after `#` is sent as part of the password; put a comment on its own line")
        }
        _ => {
            secret.clone().next_word(Dialect::List)?.is_quoted.then_some("the quotes are sent as part of the password")
        }
    }
}

fn sensitive(text: &str) -> Result<HeaderValue, &'static str> {
    let mut value = header_value(text).map_err(|_| "the token is not a valid header value")?;
    value.set_sensitive(true);
    Ok(value)
}
