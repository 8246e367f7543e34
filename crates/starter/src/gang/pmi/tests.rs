use super::*;

fn send_line(server: &mut PmiServer, slot: usize, line: &str) -> Vec<PmiAction> {
    server.on_bytes(slot, format!("{line}\n").as_bytes()).unwrap()
}

fn reply_to(server: &mut PmiServer, slot: usize, line: &str) -> String {
    match send_line(server, slot, line).pop() {
        Some(PmiAction::Reply(to, text)) if to == slot => text.trim_end().to_owned(),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn ranks_of_two_nodes_find_each_other() {
    let nodes = [0, 0, 1];
    let server = |ranks, programs| PmiServer::new("dc-1".to_owned(), ranks, programs, &nodes);
    let mut servers = [server(vec![0, 1], vec![0, 0]), server(vec![2], vec![1])];
    assert_eq!(reply_to(&mut servers[1], 0, "cmd=get_my_kvsname"), "cmd=my_kvsname kvsname=dc-1");
    assert_eq!(servers[1].pmi_env_vars(0), ["PMI_RANK=2", "PMI_SIZE=3"]);
    let out = |slot| PmiAction::Reply(slot, "cmd=barrier_out\n".to_owned());
    for (node, slot, rank) in [(0, 0, 0), (0, 1, 1), (1, 0, 2)] {
        let server = &mut servers[node];
        assert!(reply_to(server, slot, "cmd=init pmi_version=1 pmi_subversion=1").ends_with("rc=0"));
        assert_eq!(
            reply_to(server, slot, "cmd=get kvsname=dc key=PMI_process_mapping"),
            "cmd=get_result rc=0 msg=success value=(vector,(0,1,2),(1,1,1))"
        );
        assert_eq!(reply_to(server, slot, "cmd=get_appnum"), format!("cmd=appnum appnum={node}"));
        reply_to(server, slot, &format!("cmd=put kvsname=dc key=at-{rank} value=port {rank}"));
    }
    assert_eq!(send_line(&mut servers[0], 1, "cmd=barrier_in"), []);
    assert!(!servers[0].has_ranks_in_finalize_barrier());
    let [PmiAction::Fence { bytes: first, .. }] = &send_line(&mut servers[0], 0, "cmd=barrier_in")[..] else {
        panic!()
    };
    let [PmiAction::Fence { bytes: second, .. }] = &send_line(&mut servers[1], 0, "cmd=barrier_in")[..]
    else {
        panic!()
    };
    let (all, mut actions) = ([&first[..], second].concat(), Vec::new());
    servers
        .iter_mut()
        .for_each(|server| server.on_fenced(MpiFence::ALL_RANKS_GROUP, &all, &mut actions).unwrap());
    assert_eq!(actions, [out(0), out(1), out(0)]);
    assert!(reply_to(&mut servers[0], 1, "cmd=get kvsname=dc key=at-2").ends_with("value=port 2"));
    assert!(reply_to(&mut servers[1], 0, "cmd=get kvsname=dc key=at-0").ends_with("value=port 0"));
    // MPI_Finalize: one rank waits for another that does not come in time.
    assert_eq!(send_line(&mut servers[0], 0, "cmd=barrier_in"), []);
    assert!(servers[0].has_ranks_in_finalize_barrier());
    let mut actions = Vec::new();
    servers[0].abandon_finalize_barrier(&mut actions);
    assert_eq!(actions, [out(0)]);
    assert_eq!(send_line(&mut servers[0], 1, "cmd=barrier_in")[0], out(1));
    assert_eq!(reply_to(&mut servers[0], 1, "cmd=finalize"), "cmd=finalize_ack");
    assert_eq!(
        [0, 1].map(|slot| servers[0].phase(slot)),
        [MpiRankPhase::Initialized, MpiRankPhase::Finalized]
    );
}

#[test]
fn late_rank_without_puts_passes_finalize_barrier() {
    let mut server = PmiServer::new(String::new(), vec![0, 1], vec![0; 2], &[0, 0, 1, 1]);
    reply_to(&mut server, 0, "cmd=put kvsname=dc key=node-0 value=here");
    [0, 1].into_iter().for_each(|slot| drop(send_line(&mut server, slot, "cmd=barrier_in")));
    server.release_barrier(MpiFence::ALL_RANKS_GROUP, &mut Vec::new());
    assert_eq!(send_line(&mut server, 0, "cmd=barrier_in"), []);
    server.abandon_finalize_barrier(&mut Vec::new());
    let for_other_nodes = PmiAction::Fence { group: MpiFence::ALL_RANKS_GROUP, nodes: 2, bytes: Vec::new() };
    let out = PmiAction::Reply(1, "cmd=barrier_out\n".to_owned());
    assert_eq!(send_line(&mut server, 1, "cmd=barrier_in"), [out, for_other_nodes]);
}

#[test]
fn group_barrier_ignores_non_members() {
    let server = |ranks| PmiServer::new(String::new(), ranks, vec![0; 2], &[0, 0, 1, 1, 2, 2]);
    let (mut one, mut other) = (server(vec![0, 1]), server(vec![4, 5]));
    reply_to(&mut one, 1, "cmd=put kvsname=dc key=at-1 value=here");
    assert_eq!(send_line(&mut one, 0, "cmd=barrier_in group=WORLD:0"), []);
    let line = "cmd=barrier_in group=1,4:77";
    let [PmiAction::Fence { group, nodes: 2, bytes }] = &send_line(&mut one, 1, line)[..] else { panic!() };
    assert_eq!(
        send_line(&mut other, 0, line),
        [PmiAction::Fence { group: *group, nodes: 2, bytes: Vec::new() }]
    );
    let mut actions = Vec::new();
    one.on_fenced(*group, bytes, &mut actions).unwrap();
    other.on_fenced(*group, bytes, &mut actions).unwrap();
    assert_eq!(
        actions,
        [1, 0].map(|slot| PmiAction::Reply(slot, "cmd=barrier_out rc=0 tag=77\n".to_owned()))
    );
    assert!(reply_to(&mut other, 0, "cmd=get kvsname=dc key=at-1").ends_with("value=here"));
    let world = send_line(&mut one, 1, "cmd=barrier_in group=WORLD:0");
    assert!(
        matches!(&world[..], [PmiAction::Fence { nodes: 3, bytes: again, .. }] if again == bytes),
        "for node 1"
    );
    for wrong in ["4,6:1", "0,1:1", "x"] {
        assert!(reply_to(&mut other, 0, &format!("cmd=barrier_in group={wrong}")).contains("rc=-1"));
    }
}

#[test]
fn oversized_process_mapping_is_not_truncated() {
    let nodes: Vec<u32> = (0..400).map(|rank| rank % 2).collect();
    let mut server = PmiServer::new(String::new(), vec![0], vec![0], &nodes);
    assert!(reply_to(&mut server, 0, "cmd=get kvsname=dc key=PMI_process_mapping").contains("rc=-1"));
}

#[test]
fn server_handles_abort_split_lines_and_unknown_commands() {
    let mut server = PmiServer::new(String::new(), vec![0], vec![0], &[0]);
    assert_eq!(server.on_bytes(0, b"cmd=abort exit"), Some(vec![]));
    assert_eq!(server.on_bytes(0, b"code=42\n"), Some(vec![PmiAction::Abort(0, 42)]));
    assert_eq!(server.abort_code(0), Some(42));
    assert_eq!(
        reply_to(&mut server, 0, "cmd=get kvsname=dc key=none"),
        "cmd=get_result rc=-1 msg=key_not_found value=unknown"
    );
    assert!(matches!(
        &send_line(&mut server, 0, "cmd=lookup_name service=x")[..],
        [PmiAction::Request(0, MpiServiceRequest::Lookup { .. })]
    ));
    let spawn = b"mcmd=spawn\nnprocs=1\nexecname=a\nendcmd\n";
    assert!(matches!(
        &server.on_bytes(0, spawn).unwrap()[..],
        [PmiAction::Request(0, MpiServiceRequest::MpiSpawnRequest(_))]
    ));
    assert_eq!(reply_to(&mut server, 0, "cmd=other"), "cmd=other_result rc=-1 msg=not_supported");
    let newer = send_line(&mut server, 0, "cmd=init pmi_version=2 pmi_subversion=0");
    assert!(
        matches!(&newer[..], [PmiAction::UnsupportedVersion, PmiAction::Reply(0, text)] if text.contains("rc=-1"))
    );
    assert_eq!(server.on_bytes(0, &vec![b'x'; PMI_LINE_BYTES_MAX + 1]), None);
    assert_eq!(server.on_bytes(1, b"cmd=init\n"), None);
}

#[test]
fn process_mapping_groups_nodes_into_blocks() {
    assert_eq!(process_mapping(&[0, 0, 1, 1, 2, 2]), "(vector,(0,3,2))");
    assert_eq!(process_mapping(&[0, 0, 0, 1]), "(vector,(0,1,3),(1,1,1))");
    assert_eq!(process_mapping(&[0, 1, 0, 1]), "(vector,(0,2,1),(0,2,1))");
}
