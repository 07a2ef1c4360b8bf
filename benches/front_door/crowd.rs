//! Fairness: how much one client's 500 concurrent clones slow down another client's sequential clones.
//!
//! The clients send raw requests and discard the responses, to leave the CPU to the servers. The requests differ only in
//! their git version, so the pack cache serves them.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use rustix::process::nice;
use tokio::net::TcpSocket;

use crate::{
    Options,
    clones::{git, make_repository},
    cluster::Cluster,
    turns::line,
};

/// The clones of the first client.
const CROWD: usize = 500;
/// The clones of the second client in each turn.
const SINGLE: usize = 50;
/// The backoff after a rejection.
const PAUSE: Duration = Duration::from_secs(1);
/// The first client's head start.
const AHEAD: Duration = Duration::from_secs(5);

/// The clients' source addresses.
const FIRST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 1);
const SECOND: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

pub(crate) fn measure(options: &Options) {
    let folder = tempfile::tempdir().unwrap();
    let (folder, origin) = (folder.path(), folder.path().join("origin"));
    make_repository(&origin.join("made.git"));
    let head = git().arg("--git-dir").arg(origin.join("made.git")).args(["rev-parse", "main"]).output().unwrap();
    let head = String::from_utf8(head.stdout).unwrap().trim().to_owned();
    let cluster = Cluster::start(folder, ["--git", &format!("file://{}/{{key}}.git", origin.display())], options);
    let (holder, _) = cluster.keep("made/info/refs?service=git-upload-pack");

    let number = AtomicU32::new(0);
    let clone = |from: Ipv4Addr, options: &[&str], is_over: &AtomicBool| {
        fetch(from, holder, &request(&head, number.fetch_add(1, Ordering::Relaxed), options), is_over)
    };
    let one_by_one = || -> Vec<Duration> {
        let timed = |_| {
            let started = Instant::now();
            while !clone(SECOND, &["deepen 1"], &AtomicBool::new(false)) {
                thread::sleep(PAUSE);
            }
            started.elapsed()
        };
        (0..SINGLE).map(timed).collect()
    };
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        alone.extend(one_by_one());
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for _ in 0..CROWD {
                scope.spawn(|| {
                    // Real clients would not compete with the servers for CPU.
                    nice(19).unwrap();
                    while !is_over.load(Ordering::Relaxed) {
                        if !clone(FIRST, &[], &is_over) {
                            thread::sleep(PAUSE);
                        }
                    }
                });
            }
            thread::sleep(AHEAD);
            beside.extend(one_by_one());
            is_over.store(true, Ordering::Relaxed);
        });
    }
    let (alone, beside) = (p99(alone), p99(beside));
    let ms = |time: Duration| format!("{:.0} ms", time.as_secs_f64() * 1_000.0);
    let ratio = format!("{:.2}", beside.as_secs_f64() / alone.as_secs_f64());
    line(["a clone beside 500 others", "the same alone", &ms(beside), &ms(alone), &ratio, ""]);
}

/// Returns the 99th percentile.
fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

/// The request of a clone of `head`; `number` is its git version.
fn request(head: &str, number: u32, options: &[&str]) -> Vec<u8> {
    let packet = |text: &str| format!("{:04x}{text}", text.len() + 4);
    let agent = packet(&format!("agent=git/{number}"));
    let options: String = options.iter().map(|option| packet(option)).collect();
    let (command, want, done) = (packet("command=fetch"), packet(&format!("want {head}")), packet("done"));
    let body = format!("{command}{agent}0001{options}{want}{done}0000");
    let head = "POST /made/git-upload-pack HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                content-type: application/x-git-upload-pack-request\r\ngit-protocol: version=2\r\n";
    format!("{head}content-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Sends `request` and reads the response, unless it `is_over` before. Returns whether it was a success.
fn fetch(from: Ipv4Addr, to: SocketAddr, request: &[u8], is_over: &AtomicBool) -> bool {
    let mut stream = connect(from, to);
    stream.write_all(request).unwrap();
    let (mut buffer, mut is_success) = (vec![0; 64 << 10], None);
    while let Ok(read) = stream.read(&mut buffer)
        && read > 0
        && !is_over.load(Ordering::Relaxed)
    {
        is_success.get_or_insert(buffer.starts_with(b"HTTP/1.1 200 "));
    }
    is_success.unwrap_or_default()
}

fn connect(from: Ipv4Addr, to: SocketAddr) -> TcpStream {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let stream = runtime.block_on(async {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        socket.connect(to).await.unwrap().into_std().unwrap()
    });
    stream.set_nonblocking(false).unwrap();
    stream
}
