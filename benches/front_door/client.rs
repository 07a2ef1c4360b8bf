//! The clients: wrk for load, and simple requests.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use crate::process::command;

/// Makes wrk print its results in a parsable form.
const REPORT: &str = "done = function(all, times)
  local failed = all.errors
  print('counted', all.requests, all.bytes, failed.connect + failed.read + failed.write + failed.status + failed.timeout,
    times:percentile(99))
end";

/// Gives each thread of wrk its `id` and its port.
const SETUP: &str = "local threads = 0
setup = function(thread)
  threads = threads + 1
  thread:set('id', threads)
  thread.addr = wrk.lookup(wrk.host, ports[threads])[1]
end";

/// The concurrent clients of [`fetch_all`].
const CLIENTS: usize = 16;

/// The results of a wrk run.
pub(crate) struct Load {
    pub(crate) requests: f64,
    pub(crate) bytes: f64,
    /// The 99th percentile of the latency.
    pub(crate) p99_ms: f64,
}

/// Runs wrk. `requests` is Lua code that defines what it sends.
pub(crate) fn load(folder: &Path, address: SocketAddr, requests: &str, connections: u32, seconds: u32) -> Load {
    load_at(folder, "http", &[address; 2], requests, connections, seconds)
}

/// Like [`load`], with one thread for each of `addresses`.
pub(crate) fn load_at(
    folder: &Path,
    scheme: &str,
    addresses: &[SocketAddr],
    requests: &str,
    connections: u32,
    seconds: u32,
) -> Load {
    let ports = Vec::from_iter(addresses.iter().map(|address| address.port().to_string())).join(",");
    let script = folder.join("report.lua");
    fs::write(&script, format!("local ports = {{{ports}}}\n{SETUP}\n{requests}\n{REPORT}")).unwrap();
    let mut wrk = command("wrk");
    wrk.args([
        "--timeout=30s",
        &format!("--threads={}", addresses.len()),
        &format!("--connections={connections}"),
        &format!("--duration={seconds}s"),
    ]);
    let output = wrk.arg("--script").arg(script).arg(format!("{scheme}://{}/", addresses[0])).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let counted = text.lines().find_map(|line| line.strip_prefix("counted"));
    let counted: Vec<f64> =
        counted.unwrap_or_default().split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [requests, bytes, failed, p99_us] = counted[..] else { panic!("wrk printed no count: {text}") };
    assert!(failed == 0.0, "requests failed: {text}");
    Load { requests, bytes, p99_ms: p99_us / 1e3 }
}

/// Requests one file, and returns the head of the response and the length of its body.
pub(crate) fn get(address: SocketAddr, path: &str) -> (String, usize) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET /{path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("a response has a head");
    let head = String::from_utf8_lossy(&response[..end]).to_lowercase();
    assert!(head.starts_with("http/1.1 200 "), "{address}/{path}: {head}");
    (head, response.len() - end - 4)
}

/// Requests each of `count` paths once.
pub(crate) fn fetch_all(address: SocketAddr, count: usize, path: impl Fn(usize) -> String + Sync) {
    let next = AtomicUsize::new(0);
    let client = || {
        let mut connection = Connection::open(address);
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        numbers.take_while(|number| *number < count).for_each(|number| drop(connection.get(&path(number))));
    };
    thread::scope(|scope| (0..CLIENTS).for_each(|_| drop(scope.spawn(client))));
}

/// A keep-alive connection.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).unwrap()))
    }

    /// Returns the body of a successful response.
    pub(crate) fn get(&mut self, path: &str) -> Vec<u8> {
        self.0.get_mut().write_all(format!("GET /{path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).unwrap();
        let (mut line, mut length) = (String::new(), None);
        self.0.read_line(&mut line).unwrap();
        assert!(line.starts_with("HTTP/1.1 200 "), "/{path}: {line}");
        while line.len() > 2 {
            line.clear();
            self.0.read_line(&mut line).unwrap();
            let value = line.strip_prefix("content-length:").or_else(|| line.strip_prefix("Content-Length:"));
            length = length.or_else(|| value?.trim().parse().ok());
        }
        let mut body = vec![0; length.expect("the response states its length")];
        self.0.read_exact(&mut body).unwrap();
        body
    }
}
