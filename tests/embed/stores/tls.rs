//! `sslmode` and the files of TLS, with certificates such as those in PostgreSQL's manual.

use std::{path::Path, process::Command};

use datad_gossip::durable_actors::{PostgresStore, Store};
use tokio::net::TcpSocket;

use super::{
    assert_conflict, id, probe,
    servers::{client, count, execute},
};
use crate::postgres::Postgres;

/// `modern` has an alternative name. `legacy` and `client` are of version 1 with some versions of OpenSSL. `own` is self-signed.
const CERTIFICATES: &str = r#"
    set -e
    request() { name=$1; shift; openssl req -new -nodes -keyout $name.key "$@"; }
    curve="-newkey ec -pkeyopt ec_paramgen_curve:P-256"
    sign() { name=$1; shift; openssl x509 -req -in $name.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out $name.crt "$@"; }
    request ca $curve -x509 -subj /CN=ca -out ca.crt
    request impostor $curve -x509 -subj /CN=ca -out impostor.crt
    request own -newkey rsa:2048 -x509 -subj /CN=db.test -out own.crt
    request modern $curve -subj /CN=ignored.test -out modern.csr
    echo subjectAltName=DNS:db.test > names
    sign modern -extfile names -sha384
    request legacy $curve -subj /CN=db.test -out legacy.csr
    sign legacy
    request client $curve -subj /CN=by_certificate -out client.csr
    sign client
"#;

const ACCESS: &str = "
local all all trust
hostssl all encrypted 127.0.0.1/32 scram-sha-256
hostnossl all plain 127.0.0.1/32 trust
hostssl all by_certificate 127.0.0.1/32 cert
";

/// Options, and a part of the error if they must fail. Files are in the server's folder.
const WITH_ANY_CERTIFICATE: [(&str, Option<&str>); 23] = [
    ("sslmode=disable", Some("no pg_hba.conf entry")),
    ("sslmode=allow", None),
    ("", None),
    ("sslmode=require channel_binding=require", None),
    ("sslmode=require password=wrong-secret", Some("password authentication failed")),
    ("sslmode=require sslrootcert=./impostor.crt", Some("sslrootcert must have")),
    ("sslmode=verify-ca sslrootcert=./root.crt host=other.test", None),
    ("sslmode=verify-ca sslrootcert=./impostor.crt", Some("sslrootcert must have")),
    ("sslmode=verify-ca sslrootcert=./missing.crt", Some("missing.crt")),
    ("sslmode=require sslrootcert=./missing.crt", Some("missing.crt")),
    ("sslmode=require sslcert=./missing.crt", Some("missing.crt")),
    ("user=plain sslmode=prefer sslrootcert=./missing.crt", Some("missing.crt")),
    ("user=plain sslmode=allow sslrootcert=./missing.crt", Some("missing.crt")),
    ("sslmode=verify-full sslrootcert=./root.crt", None),
    ("sslmode=verify-full sslrootcert=./root.crt host=ignored.test", Some("host name")),
    ("sslrootcert=system", Some("certificate")),
    ("user=plain sslmode=disable", None),
    ("user=plain sslmode=prefer", None),
    // "SSL encryption", or "SSL on" before version 14.
    ("user=plain sslmode=require", Some(r#"database "postgres", SSL "#)),
    ("user=by_certificate sslmode=require sslcert=./client.crt sslkey=./client.key", None),
    ("user=by_certificate sslmode=require sslcert=./client.crt sslkey=./ca.key", Some("does not belong")),
    ("user=by_certificate sslmode=require sslcert=./client.crt sslkey=./missing.key", Some("missing.key")),
    ("user=by_certificate sslmode=require", Some("client certificate")),
];

#[tokio::test]
async fn tls_options_work_as_in_libpq() {
    // A bound socket that does not listen reserves the port, and still lets the server bind it.
    let reservation = TcpSocket::new_v4().unwrap();
    reservation.set_reuseaddr(true).unwrap();
    reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = reservation.local_addr().unwrap().port();
    let server = Postgres::without_data(port);
    let folder = server.path();
    let made = server.command(Path::new("/bin/sh")).args(["-c", CERTIFICATES]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    server.create_data();
    std::fs::write(folder.join("data/pg_hba.conf"), ACCESS).unwrap();
    server.listen("127.0.0.1");
    let roles = "CREATE USER encrypted SUPERUSER PASSWORD 'secret'; CREATE USER plain SUPERUSER; CREATE USER by_certificate SUPERUSER";
    // Before version 14, the default is MD5.
    execute(&server.url(), &format!("SET password_encryption = 'scram-sha-256'; {roles}")).await;
    check(folder, port, "user=plain", None).await;
    check(folder, port, "user=plain sslmode=require", Some("does not support TLS")).await;

    for (name, root, protocol) in [("modern", "ca", "TLSv1.3"), ("legacy", "ca", "TLSv1.2"), ("own", "own", "TLSv1.3")]
    {
        let settings = format!(
            "ssl = on\nssl_cert_file = '../{name}.crt'\nssl_key_file = '../{name}.key'\nssl_ca_file = '../ca.crt'\n\
             ssl_max_protocol_version = '{protocol}'\n"
        );
        std::fs::write(folder.join("data/postgresql.auto.conf"), settings).unwrap();
        std::fs::copy(folder.join(format!("{root}.crt")), folder.join("root.crt")).unwrap();
        server.run("pg_ctl", &["restart", "--log=log"]);
        for (options, cause) in WITH_ANY_CERTIFICATE {
            check(folder, port, options, cause).await;
        }
    }
    a_direct_connection_with_tls_prepares_its_statements(&server, port).await;
    the_environment_applies(folder, port);
    PostgresStore::connect(&format!("{} sslmode=verify-full", server.url())).await.expect("a Unix socket has no TLS");
}

async fn a_direct_connection_with_tls_prepares_its_statements(server: &Postgres, port: u16) {
    let url = format!("postgres://encrypted:secret@127.0.0.1:{port}/postgres?sslmode=require");
    let store = PostgresStore::connect(&url).await.unwrap();
    store.save(&id(1), 0, "x".into()).await.unwrap();
    // In a shared session, the last command would be `COMMIT`.
    let executed = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'encrypted' AND query LIKE 'INSERT%'";
    assert!(count(&client(&server.url()).await, executed).await > 0);
}

fn the_environment_applies(folder: &Path, port: u16) {
    let connect = |root: &str| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "stores::tls::connecting_process"]).env_clear().env("HOME", folder);
        command.env(
            "TEST_URL",
            format!("host=db.test hostaddr=127.0.0.1 port={port} dbname=postgres user=encrypted password=secret"),
        );
        let output = command.env("PGSSLMODE", "verify-full").env("PGSSLROOTCERT", folder.join(root)).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(connect("root.crt").contains("1 passed"));
    assert!(connect("impostor.crt").contains("sslrootcert must have"));
    std::fs::create_dir(folder.join(".postgresql")).unwrap();
    std::fs::write(folder.join(".postgresql/root.crl"), "").unwrap();
    assert!(connect("root.crt").contains("revocation list"));
}

#[tokio::test]
#[ignore = "another test runs it as a child process"]
async fn connecting_process() {
    let Ok(url) = std::env::var("TEST_URL") else { return };
    PostgresStore::connect(&url).await.unwrap();
}

async fn check(folder: &Path, port: u16, options: &str, cause: Option<&str>) {
    let host = if options.contains("host=") { "" } else { "host=db.test" };
    let options = options.replace("./", &format!("{}/", folder.display()));
    let url = format!("{host} hostaddr=127.0.0.1 port={port} dbname=postgres user=encrypted password=secret {options}");
    match (PostgresStore::connect(&url).await, cause) {
        (Ok(store), None) => assert_conflict(probe(&store).await),
        (Err(error), Some(cause)) => {
            let error = format!("{error:#}");
            assert!(error.contains(cause) && !error.contains("secret"), "{options}: {error}");
        }
        (result, _) => panic!("{options}: {result:?}"),
    }
}
