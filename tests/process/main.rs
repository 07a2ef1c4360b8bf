//! The program as its users see it: real processes, real sockets, real disks, the system's git.
//!
//! Each test has clusters, an upstream and folders of its own, and leaves nothing behind. When one
//! fails, the ends of its nodes' logs are printed.
//!
//! | file | what it shows |
//! | --- | --- |
//! | `alerts` | each alert fires when it should, in a real Prometheus, and ends |
//! | `blocks` | large files in blocks, and cold ranges |
//! | `git` | clones and fetches of every kind, through any node; origins that are slow, down, or lack a repository |
//! | `deployment` | the Kubernetes manifest and the systemd unit |
//! | `doctor` | what is wrong, and what to do |
//! | `drain` | a rolling restart while requests go on |
//! | `etcd` | joining a cluster with etcd, outages of etcd, and moving to gossip |
//! | `events` | what happened, and why, for those who watch |
//! | `examples` | the examples that are programs, when a process of them is killed |
//! | `failover` | nodes with a broken disk or link, or without the origin |
//! | `files` | whole and partial files, conditions, types, and missing paths |
//! | `floods` | floods of clients and of peers: what others notice, and what is left |
//! | `first` | a node that is the first process of a container leaves no zombies |
//! | `full` | a disk that fills up: no partial file appears, other nodes take new keys, and all goes on when there is space |
//! | `credentials` | credentials of an origin appear nowhere else |
//! | `death` | nodes that are killed, frozen and brought back while requests go on |
//! | `large` | Git LFS, with real git-lfs |
//! | `misconfigured` | nodes that cannot find their cluster |
//! | `intents` | pins and forgets, through the death of all nodes at once |
//! | `life` | starting, stopping, joining, and `dev` |
//! | `lifeline` | the programs of a node end with it |
//! | `input` | hostile requests |
//! | `redirects` | which redirects are followed, and with which credentials |
//! | `packages` | web origins and package mirrors, with real clients |
//! | `page` | the page of a node, and hostile files, in a real browser |
//! | `monitoring` | metrics and the dashboard with a real Prometheus |
//! | `networks` | packets that get lost between machines |
//! | `observing` | the faults of an application's caches and actors, in `doctor`, the page and the alerts |
//! | `origins` | repositories whose origin is reached by ssh, and several origins |
//! | `private` | a node's files are for its user alone |
//! | `patience` | what clients get while a repository or a file is still being fetched |
//! | `record` | what a cluster did, for the simulator |
//! | `released` | data folders, routes, JSON fields and metrics of releases |
//! | `reload` | settings that change while a node runs |
//! | `rights` | readers with rights: git, commands, rules that change, and how long a refusal takes |
//! | `removal` | removing a machine that is gone for good from the list |
//! | `removed` | files and repositories that their origin has changed, removed or made private |
//! | `memory` | large repositories through small processes |
//! | `service` | what systemd learns of a node, and the unit for it |
//! | `traces` | one trace for each request, from the client to the origin |
//! | `upgrade` | nodes of the last release and of this version in one cluster |
//! | `versions` | a node that has an old version copies the new one; folders that earlier versions wrote |
//! | `walkthrough` | the commands of the README print what it shows |

#![allow(clippy::disallowed_methods, reason = "tests run on the real machine")]

mod alerts;
#[cfg(feature = "sqlite")]
mod billing;
mod blocks;
mod chat;
mod credentials;
mod damage;
mod death;
mod deployment;
mod descriptors;
mod doctor;
mod drain;
#[cfg(feature = "etcd")]
mod etcd;
mod events;
mod examples;
mod exec;
mod failover;
mod fairness;
mod files;
mod first;
mod floods;
mod full;
mod gateway;
mod git;
mod git_mirrors;
mod harness;
mod https;
mod input;
mod intents;
mod key_sets;
mod large;
mod life;
mod lifeline;
mod memory;
mod misconfigured;
mod monitoring;
mod networks;
#[cfg(all(feature = "metrics", feature = "sqlite"))]
mod observing;
mod origin_state;
mod origins;
mod packages;
mod page;
mod patience;
mod private;
mod record;
mod redirects;
mod released;
mod reload;
mod removal;
mod removed;
mod rights;
mod service;
mod store;
#[cfg(feature = "otlp")]
mod traces;
mod upgrade;
mod versions;
mod walkthrough;
mod zones;
