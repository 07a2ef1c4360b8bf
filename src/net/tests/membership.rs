//! Who is accepted as a member.

use super::*;

#[tokio::test]
async fn a_node_with_another_cluster_key_is_refused() {
    let a = node("a", &ClusterKey::generate(), Echo::default());
    let b = node("b", &ClusterKey::generate(), Echo::default());
    let error = a.net.peer(b.net.advertise(), None).await.unwrap_err();
    assert!(matches!(error, DialError::Unreachable { .. }), "{error}");
    assert_eq!(b.net.connections(), 0);
}

#[tokio::test]
async fn nodes_with_a_copied_key_never_join_a_cluster_of_another_name() {
    let secret = ClusterKey::generate();
    let names = [None, Some("production"), Some("staging")];
    for (own, other) in names.into_iter().flat_map(|own| names.map(|other| (own, other))) {
        let a = node_of(own, "a", &secret, Echo::default());
        let b = node_of(other, "b", &secret, Echo::default());
        let dialled = a.net.peer(b.net.advertise(), None).await;
        if own == other {
            dialled.unwrap();
            continue;
        }
        let error = dialled.unwrap_err().to_string();
        assert!(error.contains("its certificate is for a cluster with another name"), "{error}");
        assert_eq!(b.net.connections(), 0);
    }
}

#[tokio::test]
async fn while_the_cluster_key_changes_members_with_the_old_and_with_the_new_one_accept_each_other() {
    let [old, new] = [(); 2].map(|()| ClusterKey::generate().to_text());
    let key = |lines: &[&String]| ClusterKey::parse(&lines.iter().map(|line| format!("{line}\n")).collect::<String>());
    // The steps of a change, each as a file. Members are at most one step apart.
    let steps = [&[&old][..], &[&old, &new], &[&new, &old], &[&new]].map(|lines| key(lines).unwrap());
    for (place, one) in steps.iter().enumerate() {
        for (other_place, other) in steps.iter().enumerate() {
            let a = node("a", one, Echo::default());
            let b = node("b", other, Echo::default());
            let is_accepted = a.net.peer(b.net.advertise(), None).await.is_ok();
            assert_eq!(is_accepted, place.abs_diff(other_place) <= 1, "steps {place} and {other_place}");
        }
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_is_refused() {
    let b = node("b", &ClusterKey::generate(), Echo::default());
    let endpoint = without_certificate();
    // The client believes to be connected before the server has seen that it has no certificate.
    if let Ok(connection) = endpoint.connect(b.net.advertise(), "datad").unwrap().await {
        let reason = connection.closed().await;
        assert!(reason.to_string().contains("certificate"), "{reason}");
    }
    assert_eq!(b.net.connections(), 0);
}

#[tokio::test]
async fn a_peer_with_another_name_than_expected_is_not_used() {
    let (a, b) = pair();
    let error = a.net.peer(b.net.advertise(), Some(&name("c"))).await.unwrap_err();
    assert!(matches!(error, DialError::WrongName { .. }), "{error}");
}

#[tokio::test]
async fn a_name_that_the_certificate_does_not_carry_is_refused() {
    let secret = ClusterKey::generate();
    let identity = Identity::new(&name("honest"), None, &Credentials::ClusterKey(secret.clone())).unwrap();
    let listen = "127.0.0.1:0".parse().unwrap();
    let liar = Net::new(
        &Machine::default(),
        name("b"),
        identity,
        crate::world::World::bind(&Machine::default(), listen).unwrap(),
        None,
        &Profile::local(),
    )
    .unwrap();
    let a = node("a", &secret, Echo::default());
    let error = liar.peer(a.net.advertise(), None).await.unwrap_err();
    assert!(matches!(&error, DialError::Refused { refusal: HelloRefusal::WrongName { .. }, .. }), "{error}");
}

#[tokio::test]
async fn a_second_node_of_a_name_is_refused_by_the_first_and_by_others() {
    let secret = ClusterKey::generate();
    let a = node("a", &secret, Echo::default());
    let second = node("a", &secret, Echo::default());
    let error = second.net.peer(a.net.advertise(), None).await.unwrap_err();
    assert!(matches!(&error, DialError::Refused { refusal: HelloRefusal::NameInUse { .. }, .. }), "{error}");

    let refusal = HelloRefusal::NameInUse { name: name("a"), at: a.net.advertise() };
    let other = node("b", &secret, Echo { refuse: Some(refusal.clone()), ..Echo::default() });
    second.net.peer(other.net.advertise(), None).await.unwrap_err();
    assert_eq!(*second.net.refusals().borrow(), Some(refusal));
}

#[tokio::test]
async fn a_refusal_of_the_name_is_ignored_if_its_sender_has_connected_since() {
    let secret = ClusterKey::generate();
    let restarted = node("a", &secret, Echo::default());
    let refusal = HelloRefusal::NameInUse { name: name("a"), at: "127.0.0.1:1".parse().unwrap() };
    let other = node("b", &secret, Echo { refuse: Some(refusal), ..Echo::default() });
    let late = restarted.net.peer(other.net.advertise(), None).await.unwrap_err();
    other.net.peer(restarted.net.advertise(), None).await.unwrap();
    tokio::time::timeout(TIMEOUT, restarted.net.refusals().wait_for(Option::is_none)).await.unwrap().unwrap();

    restarted.net.record_failure(other.net.advertise(), &late, 1);
    assert_eq!(*restarted.net.refusals().borrow(), None);
}

#[tokio::test]
async fn a_peer_with_an_unsupported_revision_is_told_to_upgrade() {
    use crate::{
        net::{
            refusal::explain,
            wire::{REVISION_OLDEST, StreamHeader},
        },
        util::codec::write_frame,
    };
    let secret = ClusterKey::generate();
    let a = node("a", &secret, Echo::default());
    let b = node("b", &secret, Echo::default());
    let connection = a.net.endpoint.connect_with(a.net.client(), b.net.advertise(), "datad").unwrap().await.unwrap();
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    let hello = Hello { revision: REVISION_OLDEST - 1, ..a.net.hello() };
    write_frame(&mut send, &StreamHeader::Hello(hello)).await.unwrap();
    let (_, reason) = explain(&connection.closed().await);
    assert!(reason.contains("upgrade all nodes to 0.7.0 first, or stop them all"), "{reason}");
}
