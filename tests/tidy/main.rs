//! The shape of the code, checked by tests: which files may import which, which crates each feature
//! needs, and that the defaults in the help are those of the code.

mod bugs;
mod defaults;
mod features;
mod imports;
mod plain;
mod sizes;
mod values;
mod wrappers;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use imports::{Crate, Sources};
use petgraph::{algo::tarjan_scc, graphmap::DiGraphMap};

/// The rooms of the library: each may import only from rooms above it.
const LIBRARY: [&str; 36] = [
    "syntax",
    "encoding",
    "key",
    "limits",
    "hop",
    "fs",
    "world",
    "route_error",
    "provider",
    "config",
    "util",
    "providers",
    "core",
    "net",
    "runtime",
    "request",
    "operations",
    "client",
    "admin",
    "app/common",
    "app/cache",
    "app/key_actors",
    "app/durable_actors",
    "app/inspect",
    "app/methods",
    "app/mod",
    "actors",
    "etcd",
    "wiring",
    "node",
    "testing",
    "api",
    "gateway",
    "internal",
    "malformed",
    "lib",
];

/// The rooms of the decisions, in the same order.
const CORE: [&str; 12] = [
    "placement",
    "membership",
    "registry",
    "catalog",
    "events",
    "balancer",
    "updater",
    "refresh",
    "router",
    "served",
    "app",
    "health",
];

/// The rooms of the simulator: each may import only from rooms above it.
const SIMULATOR: [&str; 17] = [
    "model",
    "invariants",
    "trace",
    "script",
    "machine",
    "data",
    "oracle",
    "env",
    "apps",
    "cluster",
    "run",
    "timeline",
    "explain",
    "app",
    "custom",
    "lib",
    "cli",
];

fn sources(folder: &str) -> Sources {
    fn walk(folder: &Path, root: &Path, sources: &mut Sources) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, root, sources);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                sources.insert(name, fs::read_to_string(&path).unwrap());
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut sources = Sources::new();
    walk(&root, &root, &mut sources);
    sources
}

/// The room of a file: its top folder, or its own name. Each entry of `app` is a room of its own.
fn room(file: &str) -> &str {
    let depth = usize::from(file.starts_with("app/"));
    let end = file.match_indices('/').nth(depth).map_or(file.len(), |(place, _)| place);
    file[..end].trim_end_matches(".rs")
}

fn circles<'a>(edges: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Vec<&'a str>> {
    let graph: DiGraphMap<&str, ()> = edges.filter(|(from, to)| from != to).map(|(from, to)| (from, to, ())).collect();
    let mut circles = tarjan_scc(&graph);
    circles.retain(|circle| circle.len() > 1);
    circles.iter_mut().for_each(|circle| circle.sort_unstable());
    circles.sort_unstable();
    circles
}

fn circles_of_files(imports: &BTreeMap<String, BTreeSet<String>>) -> Vec<Vec<&str>> {
    circles(imports.iter().flat_map(|(from, all)| all.iter().map(move |to| (from.as_str(), to.as_str()))))
}

fn circles_of_rooms(imports: &BTreeMap<String, BTreeSet<String>>) -> Vec<Vec<&str>> {
    circles(imports.iter().flat_map(|(from, all)| all.iter().map(move |to| (room(from), room(to)))))
}

/// Imports from a room of `order` that is not above.
fn upward(imports: &BTreeMap<String, BTreeSet<String>>, order: &[&str]) -> Vec<String> {
    let place = |file: &str| order.iter().position(|name| *name == room(file)).expect(file);
    let mut upward = Vec::new();
    for (from, all) in imports {
        upward.extend(all.iter().filter(|to| place(to) > place(from)).map(|to| format!("{from} imports {to}")));
    }
    upward
}

#[test]
fn no_file_and_no_room_of_the_library_is_in_an_import_circle() {
    let imports = Crate::read(&sources("src"), "lib.rs").imports();
    assert_eq!(circles_of_files(&imports), Vec::<Vec<&str>>::new());
    assert_eq!(circles_of_rooms(&imports), Vec::<Vec<&str>>::new());
}

#[test]
fn no_re_export_closes_an_import_circle() {
    for root in ["lib.rs", "main.rs"] {
        let imports = Crate::read(&sources("src"), root).imports_as_written();
        assert_eq!(circles_of_files(&imports), Vec::<Vec<&str>>::new());
    }
    let files = [
        ("lib.rs", "mod ensure; mod send;"),
        ("ensure.rs", "use super::send::connected; pub fn ensure() {}"),
        ("send/mod.rs", "mod relay; mod run; pub use self::{relay::connected, run::run};"),
        ("send/relay.rs", "pub fn connected() {}"),
        ("send/run.rs", "pub fn run() { crate::ensure::ensure() }"),
    ];
    let tied = Crate::read(&files.map(|(name, text)| (name.to_owned(), text.to_owned())).into(), "lib.rs");
    assert_eq!(circles_of_files(&tied.imports_as_written()), [["ensure.rs", "send/mod.rs", "send/run.rs"]]);
}

#[test]
fn no_file_of_the_program_is_in_an_import_circle() {
    let imports = Crate::read(&sources("src"), "main.rs").imports();
    assert!(imports.len() >= 20, "{imports:?}");
    assert_eq!(circles_of_files(&imports), Vec::<Vec<&str>>::new());
}

#[test]
fn rooms_of_the_library_import_only_rooms_above_them() {
    let imports = Crate::read(&sources("src"), "lib.rs").imports();
    assert!(imports.len() > 200 && imports["client/mod.rs"].contains("client/transport.rs"), "{imports:?}");
    assert_eq!(upward(&imports, &LIBRARY), Vec::<String>::new());
}

#[test]
fn decisions_import_only_decisions_above_them() {
    let read = Crate::read(&sources("src"), "lib.rs");
    // Unlike `app`, `core/app` is one room.
    let inside = |file: &str| {
        let room = file.strip_prefix("core/")?.split('/').next()?;
        (room != "mod.rs").then(|| room.to_owned())
    };
    let mut within: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (from, all) in read.imports() {
        if let Some(from) = inside(&from) {
            within.entry(from).or_default().extend(all.iter().filter_map(|to| inside(to)));
        }
    }
    assert_eq!(upward(&within, &CORE), Vec::<String>::new());
}

#[test]
fn decisions_name_no_runtime_no_network_and_no_files() {
    let read = Crate::read(&sources("src"), "lib.rs");
    for file in read.imports().keys().filter(|file| room(file) == "core") {
        for outside in ["tokio", "tokio_util", "ractor", "quinn", "chitchat", "hyper", "rustix"] {
            assert!(!read.names_crate(file, outside), "{file} names {outside}");
        }
        assert!(
            !read.names_path(file, &["std", "fs"]) && !read.names_path(file, &["std", "net", "TcpStream"]),
            "{file}"
        );
    }
}

/// An application's Cargo features change what these do. The program is built without those.
#[test]
fn the_library_builds_no_http_client_and_no_encoder_that_cargo_features_change() {
    let all = sources("src");
    let library = Crate::read(&all, "lib.rs");
    let files = || all.keys().filter(|file| !file.starts_with("cli/"));
    let has_client = |file: &&String| {
        library.names_crate(file, "reqwest")
            && ["Client::builder()", "Client::new()"].iter().any(|it| all[*file].contains(it))
    };
    assert_eq!(Vec::from_iter(files().filter(has_client)), ["providers/origin/connections.rs"]);
    for file in files().filter(|file| library.names_crate(file, "flate2")) {
        let encoders = ["Compression", "GzEncoder", "DeflateEncoder", "ZlibEncoder"];
        assert!(!encoders.iter().any(|name| library.names(file, name)), "{file}: use util::deflate");
    }
}

/// Otherwise each release would give each seed of the simulator another run.
#[test]
fn a_node_gets_the_version_of_its_program_from_its_world() {
    let readers = sources("src").into_iter().filter(|(_, text)| text.contains("CARGO_PKG_VERSION"));
    // No simulated client asks for metrics, or for the description of the gateway. Simulated origins have no HTTP client.
    let allowed = ["gateway/admin/openapi.rs", "gateway/metrics/node.rs", "providers/origin/pool.rs", "world.rs"];
    assert_eq!(readers.map(|(file, _)| file).collect::<Vec<_>>(), allowed);
}

#[test]
fn only_the_assembly_of_a_node_names_its_actors() {
    let imports = Crate::read(&sources("src"), "lib.rs").imports();
    // An actor is a file of `actors`, or a folder.
    let actor =
        |file: &str| file.strip_prefix("actors/").map(|rest| room(rest).to_owned()).filter(|name| name != "mod");
    for (from, all) in &imports {
        for to in all {
            let named = actor(to).filter(|named| actor(from).as_ref() != Some(named));
            assert!(named.is_none() || ["wiring", "actors/mod.rs"].contains(&room(from)), "{from} imports {to}");
        }
    }
    assert!(imports["wiring/supervisor.rs"].iter().any(|to| actor(to).is_some()));
}

/// The files of actors that take all parts of a node.
fn take_all(read: &Crate) -> BTreeSet<String> {
    let files = read.imports().into_keys().filter(|file| ["actors", "etcd"].contains(&room(file)));
    files.filter(|file| read.names(file, "Shared")).collect()
}

#[test]
fn actors_take_only_the_parts_that_they_use() {
    assert_eq!(take_all(&Crate::read(&sources("src"), "lib.rs")), BTreeSet::new());
}

#[test]
fn no_file_and_no_room_of_the_simulator_is_in_an_import_circle() {
    let imports = Crate::read(&sources("sim/src"), "lib.rs").imports();
    assert_eq!(circles_of_files(&imports), Vec::<Vec<&str>>::new());
    assert_eq!(circles_of_rooms(&imports), Vec::<Vec<&str>>::new());
}

#[test]
fn rooms_of_the_simulator_import_only_rooms_above_them() {
    let imports = Crate::read(&sources("sim/src"), "lib.rs").imports();
    assert!(imports.len() > 40 && imports["run/mod.rs"].contains("oracle/mod.rs"), "{imports:?}");
    assert_eq!(upward(&imports, &SIMULATOR), Vec::<String>::new());
}

#[test]
fn invariants_of_the_simulator_do_not_use_its_cluster() {
    let read = Crate::read(&sources("sim/src"), "lib.rs");
    for (file, imports) in read.imports().iter().filter(|(file, _)| ["model", "invariants"].contains(&room(file))) {
        for outside in ["tokio", "quinn", "rand"] {
            assert!(!read.names_crate(file, outside) || file == "model/clock.rs", "{file} names {outside}");
        }
        assert!(imports.iter().all(|to| ["model", "invariants"].contains(&room(to))), "{file}: {imports:?}");
    }
}

#[test]
fn files_that_the_documents_name_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let documents = ["ARCHITECTURE.md", "CONTRIBUTING.md", "README.md", "sim/README.md"];
    let docs = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let docs = docs.filter(|path| path.extension().is_some_and(|end| end == "md"));
    let mut named = 0;
    for document in documents.iter().map(|name| root.join(name)).chain(docs) {
        let text = fs::read_to_string(&document).unwrap();
        for name in text.split('`').skip(1).step_by(2).filter(|name| name.contains('/') && name.ends_with(".rs")) {
            named += 1;
            let found =
                ["", "src", "src/core", "sim", "sim/src"].iter().any(|folder| root.join(folder).join(name).exists());
            assert!(found, "{}: {name}", document.display());
        }
    }
    assert!(named > 0, "{named}");
}

#[test]
fn the_readme_shows_the_simulated_test_that_runs() {
    let sources = sources("sim/tests/readme");
    let (_, test) = sources["mod.rs"].split_once("\n\n").unwrap();
    let readme = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md")).unwrap();
    assert!(readme.contains(&format!("```rust,ignore\n{test}```")));
}

#[test]
fn the_page_on_pods_shows_the_example_that_runs() {
    let (_, rest) = include_str!("../../docs/pods.md").split_once("```rust,ignore\n").unwrap();
    let (code, _) = rest.split_once("```").unwrap();
    assert!(include_str!("../../examples/pod.rs").contains(code));
}

/// A small crate in which `bad` is the text of `core/b.rs`.
fn small(bad: &str) -> Crate {
    let files = [
        ("lib.rs", "mod actors; mod core; pub use core::Named;"),
        ("core/mod.rs", "mod a; mod b; pub(crate) use a::{Again, Named};"),
        ("core/a.rs", "pub use Named as Again; pub struct Named; pub struct Made(super::b::B);"),
        ("core/b.rs", bad),
        ("actors/mod.rs", "pub struct Actor; fn f() { println!(\"{:?}\", crate::core::Named); }"),
    ];
    Crate::read(&files.map(|(name, text)| (name.to_owned(), text.to_owned())).into(), "lib.rs")
}

#[test]
fn planted_violations_are_found() {
    let order = ["core", "actors", "lib"];
    let good = small("pub struct B;");
    let imports = good.imports();
    assert_eq!(imports["core/a.rs"], ["core/b.rs".to_owned()].into());
    assert_eq!(imports["actors/mod.rs"], ["core/a.rs".to_owned()].into(), "through a macro and a re-export");
    assert_eq!((circles_of_files(&imports), upward(&imports, &order)), (Vec::new(), Vec::new()));
    assert!(!good.names_crate("core/b.rs", "tokio"));

    let in_tests = small("pub struct B; #[cfg(test)] mod tests { use crate::actors::Actor; }");
    assert!(in_tests.imports()["core/b.rs"].is_empty());

    for upwards in
        ["use crate::actors::Actor;", "use super::super::actors as x;", "fn f() { drop(crate::actors::Actor) }"]
    {
        assert_eq!(upward(&small(upwards).imports(), &order).len(), 1, "{upwards}");
    }
    let wide = small("pub struct B; fn f() { let _: crate::actors::Actor; }").imports();
    assert_eq!(circles_of_files(&wide), [["actors/mod.rs", "core/a.rs", "core/b.rs"]]);
    assert_eq!(circles_of_rooms(&wide), [["actors", "core"]]);
    let circle = small("use super::a::{Made, Named}; pub struct B;").imports();
    assert_eq!(circles_of_files(&circle), [["core/a.rs", "core/b.rs"]]);

    let actor = |text: &str| {
        let files = [("lib.rs", "mod actors; mod runtime;"), ("runtime.rs", "pub struct Shared;"), ("actors.rs", text)];
        take_all(&Crate::read(&files.map(|(name, text)| (name.to_owned(), text.to_owned())).into(), "lib.rs"))
    };
    for all in ["use crate::runtime::Shared;", "struct S(crate::runtime::Shared);", "fn f(_: &Shared) { g!(Shared) }"] {
        assert_eq!(actor(all), ["actors.rs".to_owned()].into(), "{all}");
    }
    let parts = "use crate::runtime::shared::parts; #[cfg(test)] mod tests { use crate::runtime::Shared; }";
    assert!(actor(parts).is_empty());

    for runtime in ["use tokio::time::Instant;", "fn f() { tokio::spawn(async {}); }", "fn f() { tokio::select! {} }"] {
        assert!(small(runtime).names_crate("core/b.rs", "tokio"), "{runtime}");
    }
}
