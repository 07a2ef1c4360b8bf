//! Cold reads of large files, beside direct requests to an origin that limits the rate of each connection.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use crate::{
    Options,
    cluster::Cluster,
    latency,
    rivals::nginx,
    turns::{Row, Side, compare},
};

/// The default threshold for blocks, and a size below it.
const SPLIT_BYTES: u64 = 256 << 20;
const WHOLE_BYTES: u64 = 60 << 20;
const FOOTER_BYTES: u64 = 64 << 10;
const CONNECTION_BYTES_PER_SECOND: u64 = 10 << 20;
const ROUND_TRIP: Duration = Duration::from_millis(20);

pub(crate) fn measure(options: &Options) {
    let folder = tempfile::tempdir().unwrap();
    let (folder, root) = (folder.path(), folder.path().join("origin"));
    fs::create_dir(&root).unwrap();
    let server = format!("root {}; limit_rate {CONNECTION_BYTES_PER_SECOND};", root.display());
    let (_nginx, [origin]) = nginx(folder, "nginx", |[address]| format!("server {{ listen {address}; {server} }}"));
    let origin = latency::proxy(origin, ROUND_TRIP);
    let footer = format!("range: bytes=-{FOOTER_BYTES}\r\n");
    for (what, size, headers, expected) in [
        ("cold 256 MiB", SPLIT_BYTES, "", SPLIT_BYTES),
        ("last 64 KiB of cold 256 MiB", SPLIT_BYTES, &footer, FOOTER_BYTES),
        ("last 64 KiB of cold 60 MiB", WHOLE_BYTES, &footer, FOOTER_BYTES),
    ] {
        let data = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(data.path(), ["--files", &format!("http://{origin}")], options);
        for turn in 0..options.rounds {
            File::create(root.join(turn.to_string())).unwrap().set_len(size).unwrap();
        }
        let side = |address| Side {
            servers: &[],
            turn: move |turn| {
                assert_eq!(download(address, turn, headers), expected);
                1.0
            },
        };
        let row = Row { what, beside: "the origin", show: |rate| format!("{:.0} ms", 1e3 / rate) };
        compare(&row, options.rounds, side(cluster.addresses()[0]), side(origin));
    }
}

/// Requests a file, discards the body, and returns its length.
fn download(address: SocketAddr, file: u32, headers: &str) -> u64 {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("GET /{file} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = BufReader::with_capacity(1 << 20, stream);
    let head: Vec<_> = (&mut response).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert!(head[0].starts_with("HTTP/1.1 20"), "{head:?}");
    io::copy(&mut response, &mut io::sink()).unwrap()
}
