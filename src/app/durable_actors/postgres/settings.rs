//! Parses a connection string in either of libpq's forms, a URL or `key=value` pairs, with defaults from libpq's variables.
//!
//! The driver's parser rejects most TLS options, and its hosts cannot be tried separately. So this one takes those, and passes the
//! other options on. Errors never quote the string, because a mistake can move the password to any place in it.

use std::{ffi::OsString, fmt, iter::Peekable, net::IpAddr, path::PathBuf, str::Chars};

use anyhow::{Context, anyhow, bail, ensure};
use deadpool_postgres::tokio_postgres::Config;
use percent_encoding::percent_decode_str;

use super::libpq;
use crate::app::common::describe;

const DEFAULT_PORT: u16 = 5432;

pub(super) struct Settings {
    /// Everything but the hosts and TLS.
    pub(super) config: Config,
    /// At least one.
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) tls: TlsSettings,
    /// Whether to refuse a read-only server that is no standby. Among several hosts, it is likely to be a former primary.
    pub(super) needs_writable: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// A name, an address, or the folder of a Unix socket.
    pub(super) host: String,
    /// Replaces the lookup of `host`.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TlsSettings {
    pub(super) mode: TlsMode,
    pub(super) roots: TlsRoots,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
}

/// The values of `sslmode`, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TlsMode {
    Disable,
    Allow,
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum TlsRoots {
    #[default]
    DefaultFile,
    File(PathBuf),
    System,
}

/// Options in their order. A password need not be UTF-8.
type Options = Vec<(String, Vec<u8>)>;

/// The options so far.
#[derive(Default)]
struct Draft {
    hosts: Vec<String>,
    addresses: Vec<String>,
    ports: Vec<String>,
    password: Option<Vec<u8>>,
    mode: Option<TlsMode>,
    tls: TlsSettings,
    needs_writable: bool,
    /// Pairs for the driver.
    others: String,
    /// Whether the previous option was the password, of which the next one may be an unescaped part.
    follows_password: bool,
}

impl Settings {
    /// Parses `text`. `variable` looks up the environment.
    pub(super) fn parse(text: &str, variable: impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Self> {
        let url = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
        let options = match url {
            Some(url) => split_url(url)?,
            None => split_pairs(text)?,
        };
        let mut draft = Draft::default();
        for &(name, key) in libpq::VARIABLES {
            if options.iter().all(|(given, _)| given != key)
                && let Some(value) = variable(name)
            {
                let result = draft.set(key, value.into_encoded_bytes());
                result.with_context(|| format!("it takes {key} from the variable {name}"))?;
            }
        }
        // The predecessor of `PGSSLMODE`.
        if variable("PGREQUIRESSL").is_some_and(|value| value.as_encoded_bytes().starts_with(b"1")) {
            draft.mode.get_or_insert(TlsMode::Require);
        }
        for (key, value) in options {
            draft.set(&key, value)?;
            draft.follows_password = key == "password";
        }
        draft.finish()
    }
}

impl Draft {
    fn set(&mut self, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
        if key == "password" {
            self.password = Some(value);
            return Ok(());
        }
        let value = String::from_utf8(value).map_err(|_| anyhow!("a value is not UTF-8"))?;
        let path = (!value.is_empty()).then(|| PathBuf::from(&value));
        match key {
            "host" => set_list(&mut self.hosts, key, &value)?,
            "hostaddr" => set_list(&mut self.addresses, key, &value)?,
            "port" => set_list(&mut self.ports, key, &value)?,
            "sslmode" => self.mode = Some(parse_mode(&value)?),
            "sslrootcert" if value == "system" => self.tls.roots = TlsRoots::System,
            "sslrootcert" => self.tls.roots = path.map_or(TlsRoots::DefaultFile, TlsRoots::File),
            "sslcert" => self.tls.certificate = path,
            "sslkey" => self.tls.key = path,
            "target_session_attrs" => match value.as_str() {
                "any" | "primary" => self.needs_writable = false,
                "read-write" => self.needs_writable = true,
                _ => bail!("target_session_attrs must be any, primary or read-write, because the store writes"),
            },
            "fallback_application_name" => {
                self.others.insert_str(0, &driver_option("application_name", &value, self.follows_password)?);
            }
            "keepalives_count" => {
                self.others.push_str(&driver_option("keepalives_retries", &value, self.follows_password)?);
            }
            _ if libpq::accept(key, &value)? => {}
            _ => self.others.push_str(&driver_option(key, &value, self.follows_password)?),
        }
        Ok(())
    }

    fn finish(self) -> anyhow::Result<Settings> {
        let mut tls = self.tls;
        if tls.roots == TlsRoots::System {
            tls.mode = self.mode.unwrap_or(TlsMode::VerifyFull);
            ensure!(
                tls.mode == TlsMode::VerifyFull,
                "sslrootcert=system (or PGSSLROOTCERT) needs sslmode=verify-full, because anyone can get a certificate from a public CA"
            );
        } else {
            tls.mode = self.mode.unwrap_or_default();
        }
        let mut config: Config = self.others.parse()?;
        if let Some(password) = self.password {
            config.password(password);
        }
        let endpoints = endpoints(&self.hosts, &self.addresses, &self.ports)?;
        let needs_writable = self.needs_writable || endpoints.len() > 1;
        Ok(Settings { config, endpoints, tls, needs_writable })
    }
}

impl Endpoint {
    pub(super) fn is_unix_socket(&self) -> bool {
        cfg!(unix) && self.address.is_none() && self.host.starts_with('/')
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", self.host, self.port)
    }
}

/// Sets a list, and refuses a second, different value. libpq would replace the first value and the driver would append to it, so either
/// choice could lead to the wrong server.
fn set_list(list: &mut Vec<String>, key: &str, value: &str) -> anyhow::Result<()> {
    let entries: Vec<_> = value.split(',').map(str::to_owned).collect();
    ensure!(
        list.is_empty() || *list == entries,
        "it gives {key} twice; remove the one that is not meant, or separate several servers by commas"
    );
    *list = entries;
    Ok(())
}

fn parse_mode(value: &str) -> anyhow::Result<TlsMode> {
    Ok(match value {
        "disable" => TlsMode::Disable,
        "allow" => TlsMode::Allow,
        "prefer" => TlsMode::Prefer,
        "require" => TlsMode::Require,
        "verify-ca" => TlsMode::VerifyCa,
        "verify-full" => TlsMode::VerifyFull,
        _ => bail!("sslmode must be disable, allow, prefer, require, verify-ca or verify-full"),
    })
}

/// Returns the option as a pair that the driver accepts.
fn driver_option(key: &str, value: &str, follows_password: bool) -> anyhow::Result<String> {
    let is_name = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
    ensure!(is_name, "expected postgres://user:password@host/database, or key=value pairs");
    let pair = format!("{key}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
    match pair.parse::<Config>() {
        Ok(_) => Ok(pair),
        Err(_) if follows_password => {
            bail!("the option after the password is unknown or invalid; if it is part of the password, escape that")
        }
        Err(error) => bail!(describe(&error)),
    }
}

fn endpoints(hosts: &[String], addresses: &[String], ports: &[String]) -> anyhow::Result<Vec<Endpoint>> {
    let count = hosts.len().max(addresses.len());
    ensure!(count > 0, "it names no host");
    ensure!(
        hosts.is_empty() || addresses.is_empty() || hosts.len() == addresses.len(),
        "host and hostaddr must have the same number of entries"
    );
    ensure!(ports.len() <= 1 || ports.len() == count, "give one port, or one for each host");
    let mut endpoints = Vec::new();
    for index in 0..count {
        let address = addresses.get(index).filter(|address| !address.is_empty());
        let host = hosts.get(index).filter(|host| !host.is_empty()).or(address).context("a host is empty")?;
        let address = address.map(|address| address.parse()).transpose().context("hostaddr is not an IP address")?;
        let port = match ports.get(index).or(ports.first()) {
            Some(port) if !port.is_empty() => port.parse().context("a port is invalid")?,
            _ => DEFAULT_PORT,
        };
        endpoints.push(Endpoint { host: host.clone(), address, port });
    }
    Ok(endpoints)
}

/// Splits `user:password@host:port,host:port/database?key=value&key=value`.
fn split_url(url: &str) -> anyhow::Result<Options> {
    let mut options = Options::new();
    let mut push = |key: &str, value: &str| options.push((key.to_owned(), percent_decode_str(value).collect()));
    let mut rest = url;
    if let Some((credentials, after)) = url.split_once('@')
        && !has_query(credentials)
    {
        rest = after;
        match credentials.split_once(':') {
            Some((user, password)) => {
                push("password", password);
                push("user", user);
            }
            None => push("user", credentials),
        }
    }
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    ensure!(!authority.contains('@'), "write an @ in the user name or the password as %40");
    let hosts: Vec<_> = authority.split(',').map(split_host).collect::<anyhow::Result<_>>()?;
    let (names, ports): (Vec<_>, Vec<_>) = hosts.into_iter().unzip();
    for (key, entries) in [("host", names), ("port", ports)] {
        if entries.iter().any(|entry| !entry.is_empty()) {
            push(key, &entries.join(","));
        }
    }
    if !database.is_empty() {
        push("dbname", database);
    }
    for option in query.split('&').filter(|option| !option.is_empty()) {
        let (key, value) = option.split_once('=').context("an option has no `=`")?;
        push(&percent_decode_str(key).decode_utf8_lossy(), value);
    }
    Ok(options)
}

/// Returns whether the text before a URL's first `@` already has options, so that the `@` is part of a value.
fn has_query(text: &str) -> bool {
    let Some((before, after)) = text.split_once('?') else { return false };
    let may_be_password = before.contains(':') && !before.contains('/');
    after.contains('=') && !may_be_password
}

/// Splits `host:port` or `[address]:port`. The port may be missing.
fn split_host(text: &str) -> anyhow::Result<(&str, &str)> {
    let Some(bracketed) = text.strip_prefix('[') else { return Ok(text.split_once(':').unwrap_or((text, ""))) };
    let (address, rest) = bracketed.split_once(']').context("an IPv6 address has no `]`")?;
    ensure!(rest.is_empty() || rest.starts_with(':'), "only a port may follow an IPv6 address");
    Ok((address, rest.trim_start_matches(':')))
}

/// Splits `key=value key = 'a value'`.
fn split_pairs(text: &str) -> anyhow::Result<Options> {
    let mut options = Options::new();
    let mut rest = text.chars().peekable();
    loop {
        skip_whitespace(&mut rest);
        if rest.peek().is_none() {
            return Ok(options);
        }
        let mut key = String::new();
        while let Some(character) = rest.next_if(|character| *character != '=' && !character.is_whitespace()) {
            key.push(character);
        }
        skip_whitespace(&mut rest);
        ensure!(rest.next() == Some('='), "expected postgres://user:password@host/database, or key=value pairs");
        skip_whitespace(&mut rest);
        options.push((key, take_value(&mut rest)?.into_bytes()));
    }
}

fn take_value(rest: &mut Peekable<Chars<'_>>) -> anyhow::Result<String> {
    let is_quoted = rest.next_if_eq(&'\'').is_some();
    let mut value = String::new();
    while let Some(character) = rest.next() {
        match character {
            '\\' => value.extend(rest.next()),
            '\'' if is_quoted => return Ok(value),
            _ if character.is_whitespace() && !is_quoted => break,
            _ => value.push(character),
        }
    }
    ensure!(!is_quoted, "a quoted value has no closing quote");
    Ok(value)
}

fn skip_whitespace(rest: &mut Peekable<Chars<'_>>) {
    while rest.next_if(|character| character.is_whitespace()).is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<Settings> {
        parse_with(text, &[])
    }

    fn parse_with(text: &str, variables: &[(&str, &str)]) -> anyhow::Result<Settings> {
        Settings::parse(text, |wanted| {
            variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value.into())
        })
    }

    fn hosts(text: &str) -> Vec<String> {
        parse(text).unwrap().endpoints.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn options_mean_the_same_as_for_the_driver() {
        for text in [
            "postgres://us%40er:p%ff/?:w@db/na%20me?application_name=a@b&connect_timeout=3",
            "postgresql://user@db?options=-c%20search_path%3Dx&password=a%26b",
            r"host=db user = 'a b' password='it\'s \\' dbname=x\ y options='-c a=b'",
        ] {
            let mut config = parse(text).unwrap().config;
            let mut expected: Config = text.parse().unwrap();
            if expected.get_ports().is_empty() {
                expected.port(DEFAULT_PORT);
            }
            assert_eq!(*config.host("db").port(DEFAULT_PORT), expected, "{text}");
        }
    }

    #[test]
    fn options_of_libpq_are_accepted_if_the_store_meets_them() {
        let config = |options: &str| parse(&format!("postgres://u:p@a/db?{options}")).unwrap().config;
        for (options, same) in [
            ("gssencmode=disable&client_encoding=UTF8&sslcompression=0&passfile=", ""),
            ("fallback_application_name=a&keepalives_count=3", "application_name=a&keepalives_retries=3"),
            ("application_name=b&fallback_application_name=a", "application_name=b"),
        ] {
            assert_eq!(config(options), config(same), "{options}");
        }
    }

    #[test]
    fn each_host_gets_its_port() {
        assert_eq!(hosts("postgres://a:1,[::1]:2,c/db"), ["a port 1", "::1 port 2", "c port 5432"]);
        assert_eq!(hosts("host=a,b port=7"), ["a port 7", "b port 7"]);
        assert_eq!(hosts("postgres://a/db?port=7&user=x@y"), ["a port 7"]);
        assert_eq!(hosts("postgres:///db?host=/run/postgresql"), ["/run/postgresql port 5432"]);
        assert_eq!(hosts("postgres://%2Frun:7"), ["/run port 7"]);
        assert_eq!(hosts("hostaddr=127.0.0.1"), ["127.0.0.1 port 5432"]);
        assert_eq!(hosts("postgres://:7/db?host=a"), ["a port 7"]);
        assert_eq!(hosts("postgres://a:7/db?host=a&port=7"), ["a port 7"]);
    }

    #[test]
    fn variables_apply_where_the_string_says_nothing() {
        let variables = [
            ("PGSSLMODE", "verify-ca"),
            ("PGREQUIRESSL", "1"),
            ("PGSSLROOTCERT", "ca"),
            ("PGSSLCERT", "crt"),
            ("PGSSLKEY", "key"),
            ("PGCHANNELBINDING", "require"),
            ("PGHOST", "b"),
        ];
        let own = "sslmode=disable sslrootcert='' sslcert=a sslkey=b channel_binding=disable";
        for (options, variables, same) in [
            ("", &variables[..], "sslmode=verify-ca sslrootcert=ca sslcert=crt sslkey=key channel_binding=require"),
            (own, &variables, own),
            ("", &[("PGREQUIRESSL", "1")], "sslmode=require"),
            ("", &[("PGSSLROOTCERT", "system")], "sslrootcert=system"),
            ("sslcrl=''", &[("PGSSLCRL", "list")], ""),
        ] {
            let found = parse_with(&format!("host=a {options}"), variables).unwrap();
            let expected = parse(&format!("host=a {same}")).unwrap();
            assert_eq!(found.tls, expected.tls, "{same}");
            assert_eq!(found.config, expected.config, "{same}");
            assert_eq!(found.endpoints, expected.endpoints, "{same}");
        }
    }

    #[test]
    fn a_variable_that_the_store_cannot_meet_is_refused() {
        for (name, value) in [
            ("PGSSLMODE", "on"),
            ("PGSSLCRL", "list"),
            ("PGSSLMINPROTOCOLVERSION", "TLSv1.3"),
            ("PGGSSENCMODE", "require"),
            ("PGREQUIREAUTH", "scram-sha-256"),
            ("PGSERVICE", "shop"),
        ] {
            let error = format!("{:#}", parse_with("host=a", &[(name, value)]).err().unwrap());
            assert!(error.contains(name), "{error}");
        }
    }

    #[test]
    fn system_roots_imply_full_verification() {
        assert_eq!(parse("host=a").unwrap().tls.mode, TlsMode::Prefer);
        assert_eq!(parse("host=a sslrootcert=system").unwrap().tls.mode, TlsMode::VerifyFull);
    }

    #[test]
    fn errors_name_the_cause_and_never_the_password() {
        for (text, cause) in [
            ("postgres://u:secret@a?sslmode=on", "sslmode must be"),
            ("postgres://u:secret@a?sslmod=require", "sslmod"),
            ("postgres://u:secret@a?sslrootcert=system&sslmode=require", "verify-full"),
            ("postgres://u:my@secret@a", "%40"),
            ("postgres://u:secret/db", "port"),
            ("postgres://a?password=my&secret=1", "after the password"),
            ("mysql://u:secret@a?x=y", "expected postgres://"),
            ("host=a password=my secret", "key=value"),
            ("host=a password='secret", "closing quote"),
            ("host=a,b port=1,2,3 password=secret", "one for each host"),
            ("postgres://u:secret@a/db?host=b", "host twice"),
            ("host=a,b port=1 port=2", "port twice"),
            ("hostaddr=127.0.0.1 hostaddr=127.0.0.2", "hostaddr twice"),
            ("host=a target_session_attrs=standby", "read-write"),
            ("password=secret", "no host"),
            ("host=a password=secret gssencmode=require", "gssencmode is supported only with"),
            ("host=a client_encoding=LATIN1", "client_encoding"),
            ("host=a sslpassword=secret", "sslpassword is not supported"),
        ] {
            let error = format!("{:#}", parse(text).err().unwrap());
            assert!(error.contains(cause) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
