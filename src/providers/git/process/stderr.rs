//! Classifies git's failures by its stderr. Pure.
//!
//! git has one exit status for all failures, so only its messages tell a missing repository from a denial or an outage.
//! They are stable under `LC_ALL=C`. Lines that start with `remote:` come from the server and are ignored.

use http::StatusCode;

use crate::{
    provider::UpdateError,
    providers::{credentials::scrub, git::protocol::object::Format},
};

/// The maximum length of an error message.
const MESSAGE_CHARS_MAX: usize = 600;

/// The origin has no such repository.
const MISSING: &[&str] = &["not found", "does not appear to be a git repository", "does not exist"];

/// Words that show that something other than the repository is missing.
const NOT_MISSING: &[&str] = &["could not resolve", "rpc failed", "unable to access", "object", "command", "packfile"];

/// The origin wants credentials, rejects them, or shows a sign-in page.
const DENIED: &[&str] = &[
    "could not read username",
    "could not read password",
    "authentication failed",
    "not valid: is this a git repository?",
    "not valid: could not determine hash algorithm",
    "permission denied (",
    "too many authentication failures",
];

/// The origin is up, but will not serve an object by id. Some servers report that only as a status.
const OBJECT_REFUSED: &[&str] = &[
    "not our ref",
    "remote error:",
    "unadvertised object",
    "couldn't find remote ref",
    "cannot obtain needed object",
    "rpc failed; http 400",
    "rpc failed; http 404",
    "rpc failed; http 500",
];

const BROKEN_OBJECT: &[&str] = &[
    "unable to read",
    "could not read",
    "cannot be read",
    "unable to find",
    "missing",
    "bad ",
    "corrupt",
    "did not receive",
    "shallow roots",
];
const DISK_FULL: &[&str] = &["no space left", "quota exceeded", "out of diskspace"];

/// The origin is unavailable, and a retry may help.
const TEMPORARY: &[&str] = &[
    "unable to access",
    "could not read from remote repository",
    "could not resolve",
    "failed to connect",
    "connection refused",
    "connection reset",
    "timed out",
    "rpc failed",
    "early eof",
    "hung up",
    "unexpected disconnect",
    "empty reply",
    "unable to look up",
    "bad pack header",
    "invalid index-pack output",
    "expected flush",
    "expected 'packfile'",
    "unexpected eof",
    "proxy connect aborted",
    "transfer closed",
    "operation too slow",
    "remote error:",
];

/// This machine is out of file descriptors, processes or memory.
const SHORTAGE: &[&str] = &[
    "too many open files",
    "cannot allocate memory",
    "out of memory",
    "resource temporarily unavailable",
    "cannot fork",
    "unable to fork",
    "cannot create async thread",
    "unable to create threaded",
];

/// Classifies a failure. One with an [HTTP status](http_status) is `Unavailable` here, because git does not print the
/// headers that tell a denial from a rate limit.
pub(crate) fn classify(stderr: &str) -> UpdateError {
    let is_missing = |line: String| {
        // Gitea and its relatives prefix this with their own name.
        line.contains(": cannot find repository")
            || (line.starts_with("fatal:") || line.starts_with("error:"))
                && contains_any(&line, MISSING)
                && !contains_any(&line, NOT_MISSING)
    };
    let message = message(stderr);
    if mentions(stderr, DISK_FULL) {
        UpdateError::NoRoom(message)
    } else if is_shortage(stderr) {
        UpdateError::Unavailable(message)
    } else if mentions(stderr, DENIED) {
        UpdateError::Denied(message)
    } else if own_lines(stderr).map(normalize).any(is_missing) {
        UpdateError::NotFound
    } else if mentions(stderr, TEMPORARY) {
        UpdateError::Unavailable(message)
    } else {
        UpdateError::Failed(message)
    }
}

/// Returns the HTTP status in the message of a classified failure.
pub(crate) fn http_status(message: &str) -> Option<StatusCode> {
    message.rsplit_once("returned error: ")?.1.get(..3)?.parse().ok()
}

/// Returns whether git ran out of file descriptors, processes or memory, which says nothing about the mirror.
pub(crate) fn is_shortage(stderr: &str) -> bool {
    mentions(stderr, SHORTAGE)
}

/// Returns whether a fetch by id failed because the origin does not serve the object.
pub(crate) fn is_object_refused(stderr: &str) -> bool {
    mentions(stderr, OBJECT_REFUSED)
}

/// Returns the line that shows that the remote lacks or cannot read an object. A server that is merely failing names none.
pub(crate) fn broken_object(stderr: &str) -> Option<String> {
    let is_evidence = |line: &&str| {
        let names_object =
            line.split(|letter: char| !letter.is_ascii_hexdigit()).any(|word| Format::of(word).is_some());
        names_object && contains_any(&line.to_ascii_lowercase(), BROKEN_OBJECT)
    };
    stderr.split(['\n', '\r']).find(is_evidence).map(|line| message(line.trim_start_matches("remote:")))
}

/// Returns whether a clone may have failed because of a single reference.
pub(crate) fn is_bad_reference(stderr: &str) -> bool {
    broken_object(stderr).is_some()
        || mentions(stderr, &["cannot lock ref", "cannot create '", "cannot process", "name too long", "not our ref"])
}

fn mentions(stderr: &str, phrases: &[&str]) -> bool {
    own_lines(stderr).any(|line| contains_any(&normalize(line), phrases))
}

fn contains_any(line: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| line.contains(phrase))
}

/// Skips the remote's messages, the report of a fetch, and the frames around ssh's warnings.
fn own_lines(stderr: &str) -> impl Iterator<Item = &str> {
    let is_noise =
        |line: &str| line.contains(" -> ") || ["remote:", "From ", "@"].iter().any(|start| line.starts_with(start));
    stderr.lines().map(str::trim).filter(move |line| !line.is_empty() && !is_noise(line))
}

/// Converts a line to lower case and removes URLs and paths, because a repository's name may contain any phrase.
fn normalize(mut line: &str) -> String {
    let mut text = String::new();
    while let Some((before, rest)) = line.split_once(" '")
        && let Some((quoted, after)) = rest.split_once('\'')
    {
        text.extend([before, " '", if quoted.contains('/') { "" } else { quoted }, "'"]);
        line = after;
    }
    text.push_str(line);
    text.split(' ').filter(|word| !word.contains('/')).collect::<Vec<_>>().join(" ").to_ascii_lowercase()
}

fn message(stderr: &str) -> String {
    let text = scrub(&own_lines(stderr).collect::<Vec<_>>().join("; "));
    let mut text: Vec<char> = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if text.len() > MESSAGE_CHARS_MAX {
        // The cause follows the URL, so the end is kept too.
        text.splice(MESSAGE_CHARS_MAX / 2..text.len() - MESSAGE_CHARS_MAX / 2, ['…']);
    }
    if text.is_empty() {
        "git failed without an error message".to_owned()
    } else {
        format!("git: {}", String::from_iter(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_that_does_not_exist_is_not_found() {
        for stderr in [
            "fatal: repository 'https://github.com/a/b.git/' not found\n",
            "remote: Not Found\nfatal: repository 'https://x/y/' not found\n",
            "ERROR: Repository not found.\nfatal: Could not read from remote repository.\n",
            "fatal: '/srv/git/x' does not appear to be a git repository\nfatal: Could not read from remote repository.\n",
            "fatal: repository '/srv/git/x' does not exist\n",
            "fatal: repository 'https://x/org/objectbox.git/' not found\n",
            "fatal: '/srv/out of memory' does not appear to be a git repository\n",
            "fatal: Project not found: org/objectbox\n",
        ] {
            assert!(matches!(classify(stderr), UpdateError::NotFound), "{stderr}");
        }
    }

    #[test]
    fn rejected_credentials_are_not_a_deletion() {
        for stderr in [
            "git@x: Permission denied (publickey).\nfatal: Could not read from remote repository.\n",
            "fatal: could not read Username for 'https://github.com': terminal prompts disabled\n",
            "fatal: Authentication failed for 'https://github.com/a/b.git/'\n",
            "fatal: https://example.com/x/info/refs not valid: is this a git repository?\n",
        ] {
            assert!(matches!(classify(stderr), UpdateError::Denied(_)), "{stderr}");
        }
    }

    #[test]
    fn a_network_failure_may_be_tried_again() {
        for stderr in [
            "fatal: unable to access 'http://127.0.0.1:1/x/': Failed to connect to 127.0.0.1 port 1 after 0 ms: Couldn't connect to server\n",
            "fatal: unable to access 'https://x/y/': Could not resolve host: x\n",
            "fatal: unable to access 'https://x/y/': The requested URL returned error: 503\n",
            "error: RPC failed; HTTP 502 curl 22 The requested URL returned error: 502\nfatal: early EOF\n",
            "error: RPC failed; HTTP 404 curl 22 The requested URL returned error: 404\nfatal: expected 'packfile'\n",
            "fatal: the remote end hung up unexpectedly\n",
            "fatal: unable to access 'https://x/y/': certificate file does not exist\n",
            "fatal: remote error: service is down for maintenance\n",
        ] {
            assert!(matches!(classify(stderr), UpdateError::Unavailable(_)), "{stderr}");
        }
    }

    #[test]
    fn a_status_that_may_come_with_a_retry_time_is_recognized() {
        for status in [403, 429, 503] {
            let stderr = format!(
                "fatal: unable to access 'https://x/{status:0900}/': The requested URL returned error: {status}\n"
            );
            let UpdateError::Unavailable(message) = classify(&stderr) else { panic!("{stderr}") };
            assert_eq!(http_status(&message).unwrap(), status);
        }
        assert_eq!(http_status("git: fatal: early EOF"), None);
    }

    #[test]
    fn lines_of_the_other_side_do_not_decide() {
        assert!(matches!(classify("remote: fatal: repository not found\nfatal: bad config\n"), UpdateError::Failed(_)));
    }

    #[test]
    fn a_full_disk_is_not_a_network_failure() {
        for stderr in [
            "fatal: write error: No space left on device\nfatal: early EOF\n",
            "fatal: sha1 file 'objects/pack/tmp_idx_x' write error. Out of diskspace\n",
            "error: unable to write file objects/pack: No space left on device\nfatal: fetch-pack: invalid index-pack output\n",
            "fatal: write error: Disk quota exceeded\n",
        ] {
            assert!(matches!(classify(stderr), UpdateError::NoRoom(_)), "{stderr}");
        }
    }

    #[test]
    fn a_lack_of_resources_is_temporary() {
        for stderr in [
            "error: cannot fork() for index-pack: Resource temporarily unavailable\nfatal: fetch-pack: unable to fork off index-pack\n",
            "fatal: unable to open 'objects/pack': Too many open files\n",
            "fatal: Out of memory, malloc failed (tried to allocate 1048576 bytes)\n",
        ] {
            assert!(is_shortage(stderr) && matches!(classify(stderr), UpdateError::Unavailable(_)), "{stderr}");
        }
        assert!(!is_shortage("remote: fatal: Out of memory\nfatal: bad config\n"), "it is the other side's");
    }

    #[test]
    fn a_corrupt_mirror_is_a_failure() {
        for stderr in ["error: object 0123 not found\nfatal: bad object refs/heads/main\n", ""] {
            assert!(matches!(classify(stderr), UpdateError::Failed(_)), "{stderr}");
        }
    }

    #[test]
    fn long_messages_are_cut() {
        let UpdateError::Failed(message) = classify(&"\u{7}x".repeat(5000)) else { panic!() };
        assert!(message.len() <= MESSAGE_CHARS_MAX + 10 && !message.contains('\u{7}'));
    }
}
