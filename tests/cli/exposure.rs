//! A node with credentials for an origin listens beyond loopback only if `--auth` is stated.

use std::{fs, os::unix::fs::PermissionsExt, process::Output};

use super::{program, text};

const REFUSAL: &str = "has credentials for an origin";
const GIT: (&str, &str) = ("DATAD_GIT", "https://git.example/{key}.git");

/// Runs a command with valid settings and these variables. No machine has the default address, so nothing listens there.
fn run_with(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let data = tempfile::tempdir().unwrap();
    let mut command = program(arguments);
    command.env_remove("AWS_SKIP_SIGNATURE").env("DATAD_DATA", data.path()).env("DATAD_CLUSTER_KEY", "0".repeat(64));
    command.envs([("DATAD_NAME", "n1"), ("DATAD_LISTEN", "127.0.0.1:0"), ("DATAD_HTTP", "192.0.2.1:8400")]);
    command.envs(variables.iter().copied()).output().unwrap()
}

#[test]
fn each_kind_of_credentials_needs_auth_at_a_public_address() {
    let folder = tempfile::tempdir().unwrap();
    let netrc = folder.path().join("netrc");
    fs::write(&netrc, "default login me password canary").unwrap();
    fs::set_permissions(&netrc, fs::Permissions::from_mode(0o600)).unwrap();
    for variables in [
        &[GIT, ("DATAD_ORIGIN_CREDENTIALS", "git.example me canary")][..],
        &[GIT, ("DATAD_ORIGIN_CREDENTIALS", "git.example helper store")],
        &[GIT, ("DATAD_ORIGIN_CREDENTIALS", netrc.to_str().unwrap())],
        &[GIT, ("DATAD_GIT_ORIGIN", "corp/=ssh://git@corp.example/{key}.git")],
        &[GIT, ("DATAD_FILES", "s3://bucket"), ("DATAD_FILES_PREFIX", "dist")],
        &[("DATAD_GIT", "https://me:canary@git.example/{key}.git")],
        &[("DATAD_GIT", "ssh://git@git.example/{key}.git"), ("DATAD_MIRROR", "npm=https://npm.example")],
        &[("DATAD_FILES", "https://canary@files.example/")],
        &[("DATAD_FILES", "https://bucket.s3.amazonaws.com/")],
        &[("DATAD_MIRROR", "npm=https://me:canary@npm.example")],
        &[("DATAD_MIRROR", "conda=https://conda.example/t/canary/channel")],
        &[("DATAD_MIRROR", "files=s3://bucket")],
    ] {
        let refused = run_with(&["check"], variables);
        let complaint = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(2), "{variables:?}: {complaint}");
        assert!(complaint.contains(REFUSAL) && !complaint.contains("canary"), "{variables:?}: {complaint}");
        let accepted = run_with(&["check", "--auth", "none"], variables);
        assert!(accepted.status.success(), "{variables:?}: {}", text(&accepted.stderr));
    }
}

#[test]
fn loopback_and_origins_without_credentials_need_no_auth() {
    for variables in [
        &[GIT][..],
        &[("DATAD_FILES", "/srv")],
        &[("DATAD_FILES", "s3://bucket"), ("AWS_SKIP_SIGNATURE", "true")],
        &[("DATAD_FILES", "s3://bucket"), ("DATAD_HTTP", "[::1]:8400")],
        &[("DATAD_MIRROR", "npm=https://npm.example min-age=1d exempt=@team/*")],
        &[("DATAD_MIRROR", "files=https://bucket.s3.amazonaws.com/")],
    ] {
        let accepted = run_with(&["check"], variables);
        assert!(accepted.status.success(), "{variables:?}: {}", text(&accepted.stderr));
    }
}

#[test]
fn serve_dev_and_doctor_refuse_too() {
    let variables = [("DATAD_GIT", "ssh://git@git.example/{key}.git")];
    for command in ["serve", "dev", "doctor"] {
        let refused = run_with(&[command], &variables);
        let said = text(&refused.stdout) + &text(&refused.stderr);
        assert!(!refused.status.success() && said.contains(REFUSAL), "{command}: {said}");
    }
    let complaint = text(&run_with(&["dev", "--auth", "none"], &variables).stderr);
    assert!(complaint.contains("cannot listen on 192.0.2.1:8400"), "{complaint}");
}
