//! The options and environment variables of libpq that the driver lacks. Such an option is accepted only if the store already behaves as
//! its value demands.

use anyhow::ensure;

/// The variables that can make a connection safer, each with the option for which it is the default. Those that choose the server, the
/// role or the schema are not read: another program's `PGHOST` must not lead to another store.
pub(super) const VARIABLES: &[(&str, &str)] = &[
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
    // An entry of the service file can set any of the other options.
    ("PGSERVICE", "service"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
];

/// Each option with the values that describe the store, in lower case. An empty value stands for libpq's default.
const OPTIONS: &[(&str, &[&str])] = &[
    ("client_encoding", &["utf8", "utf-8", "unicode"]),
    ("gssdelegation", &["0"]),
    ("gssencmode", &["disable", "prefer"]),
    ("gsslib", &[]),
    ("krbsrvname", &[]),
    ("max_protocol_version", &["3.0", "3.2", "latest"]),
    ("min_protocol_version", &["3.0"]),
    ("oauth_client_id", &[]),
    ("oauth_client_secret", &[]),
    ("oauth_issuer", &[]),
    ("oauth_scope", &[]),
    ("passfile", &[]),
    ("replication", &["0", "false", "no", "off"]),
    ("require_auth", &[]),
    ("requirepeer", &[]),
    ("requiressl", &["0"]),
    ("scram_client_key", &[]),
    ("scram_server_key", &[]),
    ("service", &[]),
    ("ssl_max_protocol_version", &["tlsv1.3"]),
    ("ssl_min_protocol_version", &["tlsv1", "tlsv1.1", "tlsv1.2"]),
    ("sslcertmode", &["allow"]),
    ("sslcompression", &["0"]),
    ("sslcrl", &[]),
    ("sslcrldir", &[]),
    ("sslkeylogfile", &[]),
    ("sslpassword", &[]),
    ("sslsni", &["1"]),
];

/// Returns whether `key` is such an option.
///
/// # Errors
/// Its value asks for something else. The error does not quote the value, which may be a secret.
pub(super) fn accept(key: &str, value: &str) -> anyhow::Result<bool> {
    let Some((_, values)) = OPTIONS.iter().find(|(name, _)| *name == key) else { return Ok(false) };
    if !value.is_empty() {
        ensure!(!values.is_empty(), "the option {key} is not supported");
        let is_met = values.iter().any(|known| known.eq_ignore_ascii_case(value));
        ensure!(is_met, "the option {key} is supported only with these values: {}", values.join(", "));
    }
    Ok(true)
}
