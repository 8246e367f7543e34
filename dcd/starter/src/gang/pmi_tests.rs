use super::*;

fn ask(server: &mut Server, seat: usize, line: &str) -> Vec<Act> {
    server.on_bytes(seat, format!("{line}\n").as_bytes()).unwrap()
}

fn answer(server: &mut Server, seat: usize, line: &str) -> String {
    match ask(server, seat, line).pop() {
        Some(Act::Answer(to, text)) if to == seat => text.trim_end().to_owned(),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn ranks_of_two_nodes_find_each_other() {
    let nodes = [0, 0, 1];
    let server = |ranks, programs| Server::new("dc-1".to_owned(), ranks, programs, &nodes);
    let mut servers = [server(vec![0, 1], vec![0, 0]), server(vec![2], vec![1])];
    assert_eq!(answer(&mut servers[1], 0, "cmd=get_my_kvsname"), "cmd=my_kvsname kvsname=dc-1");
    assert_eq!(servers[1].variables(0), ["PMI_RANK=2", "PMI_SIZE=3"]);
    let out = |seat| Act::Answer(seat, "cmd=barrier_out\n".to_owned());
    for (node, seat, rank) in [(0, 0, 0), (0, 1, 1), (1, 0, 2)] {
        let server = &mut servers[node];
        assert!(answer(server, seat, "cmd=init pmi_version=1 pmi_subversion=1").ends_with("rc=0"));
        assert_eq!(
            answer(server, seat, "cmd=get kvsname=dc key=PMI_process_mapping"),
            "cmd=get_result rc=0 msg=success value=(vector,(0,1,2),(1,1,1))"
        );
        assert_eq!(answer(server, seat, "cmd=get_appnum"), format!("cmd=appnum appnum={node}"));
        answer(server, seat, &format!("cmd=put kvsname=dc key=at-{rank} value=port {rank}"));
    }
    assert_eq!(ask(&mut servers[0], 1, "cmd=barrier_in"), []);
    assert!(!servers[0].is_at_its_end());
    let [Act::Fence { bytes: first, .. }] = &ask(&mut servers[0], 0, "cmd=barrier_in")[..] else { panic!() };
    let [Act::Fence { bytes: second, .. }] = &ask(&mut servers[1], 0, "cmd=barrier_in")[..] else { panic!() };
    let (all, mut acts) = ([&first[..], second].concat(), Vec::new());
    servers.iter_mut().for_each(|server| server.on_fenced(Fence::ALL, &all, &mut acts).unwrap());
    assert_eq!(acts, [out(0), out(1), out(0)]);
    assert!(answer(&mut servers[0], 1, "cmd=get kvsname=dc key=at-2").ends_with("value=port 2"));
    assert!(answer(&mut servers[1], 0, "cmd=get kvsname=dc key=at-0").ends_with("value=port 0"));
    // MPI_Finalize: one rank waits for another that does not come in time.
    assert_eq!(ask(&mut servers[0], 0, "cmd=barrier_in"), []);
    assert!(servers[0].is_at_its_end());
    let mut acts = Vec::new();
    servers[0].give_up_last_barrier(&mut acts);
    assert_eq!(acts, [out(0)]);
    assert_eq!(ask(&mut servers[0], 1, "cmd=barrier_in")[0], out(1));
    assert_eq!(answer(&mut servers[0], 1, "cmd=finalize"), "cmd=finalize_ack");
    assert_eq!([0, 1].map(|seat| servers[0].phase(seat)), [Phase::Inside, Phase::Finalized]);
}

#[test]
fn a_late_rank_that_never_put_a_value_passes_the_last_barrier() {
    let mut server = Server::new(String::new(), vec![0, 1], vec![0; 2], &[0, 0, 1, 1]);
    answer(&mut server, 0, "cmd=put kvsname=dc key=node-0 value=here");
    [0, 1].into_iter().for_each(|seat| drop(ask(&mut server, seat, "cmd=barrier_in")));
    server.release(Fence::ALL, &mut Vec::new());
    assert_eq!(ask(&mut server, 0, "cmd=barrier_in"), []);
    server.give_up_last_barrier(&mut Vec::new());
    let for_other_nodes = Act::Fence { group: Fence::ALL, nodes: 2, bytes: Vec::new() };
    let out = Act::Answer(1, "cmd=barrier_out\n".to_owned());
    assert_eq!(ask(&mut server, 1, "cmd=barrier_in"), [out, for_other_nodes]);
}

#[test]
fn a_barrier_of_some_ranks_does_not_wait_for_the_others() {
    let server = |ranks| Server::new(String::new(), ranks, vec![0; 2], &[0, 0, 1, 1, 2, 2]);
    let (mut one, mut other) = (server(vec![0, 1]), server(vec![4, 5]));
    answer(&mut one, 1, "cmd=put kvsname=dc key=at-1 value=here");
    assert_eq!(ask(&mut one, 0, "cmd=barrier_in group=WORLD:0"), []);
    let line = "cmd=barrier_in group=1,4:77";
    let [Act::Fence { group, nodes: 2, bytes }] = &ask(&mut one, 1, line)[..] else { panic!() };
    assert_eq!(ask(&mut other, 0, line), [Act::Fence { group: *group, nodes: 2, bytes: Vec::new() }]);
    let mut acts = Vec::new();
    one.on_fenced(*group, bytes, &mut acts).unwrap();
    other.on_fenced(*group, bytes, &mut acts).unwrap();
    assert_eq!(acts, [1, 0].map(|seat| Act::Answer(seat, "cmd=barrier_out rc=0 tag=77\n".to_owned())));
    assert!(answer(&mut other, 0, "cmd=get kvsname=dc key=at-1").ends_with("value=here"));
    let world = ask(&mut one, 1, "cmd=barrier_in group=WORLD:0");
    assert!(
        matches!(&world[..], [Act::Fence { nodes: 3, bytes: again, .. }] if again == bytes),
        "for node 1"
    );
    for wrong in ["4,6:1", "0,1:1", "x"] {
        assert!(answer(&mut other, 0, &format!("cmd=barrier_in group={wrong}")).contains("rc=-1"));
    }
}

#[test]
fn a_mapping_is_never_cut_short() {
    let nodes: Vec<u32> = (0..400).map(|rank| rank % 2).collect();
    let mut server = Server::new(String::new(), vec![0], vec![0], &nodes);
    assert!(answer(&mut server, 0, "cmd=get kvsname=dc key=PMI_process_mapping").contains("rc=-1"));
}

#[test]
fn aborts_torn_lines_and_what_is_not_served() {
    let mut server = Server::new(String::new(), vec![0], vec![0], &[0]);
    assert_eq!(server.on_bytes(0, b"cmd=abort exit"), Some(vec![]));
    assert_eq!(server.on_bytes(0, b"code=42\n"), Some(vec![Act::Abort(0, 42)]));
    assert_eq!(server.aborted(0), Some(42));
    assert_eq!(
        answer(&mut server, 0, "cmd=get kvsname=dc key=none"),
        "cmd=get_result rc=-1 msg=key_not_found value=unknown"
    );
    assert!(matches!(
        &ask(&mut server, 0, "cmd=lookup_name service=x")[..],
        [Act::Request(0, Request::Lookup { .. })]
    ));
    let spawn = b"mcmd=spawn\nnprocs=1\nexecname=a\nendcmd\n";
    assert!(matches!(&server.on_bytes(0, spawn).unwrap()[..], [Act::Request(0, Request::Spawn(_))]));
    assert_eq!(answer(&mut server, 0, "cmd=other"), "cmd=other_result rc=-1 msg=not_supported");
    let newer = ask(&mut server, 0, "cmd=init pmi_version=2 pmi_subversion=0");
    assert!(matches!(&newer[..], [Act::OtherVersion, Act::Answer(0, text)] if text.contains("rc=-1")));
    assert_eq!(server.on_bytes(0, &vec![b'x'; LINE_BYTES_MAX + 1]), None);
    assert_eq!(server.on_bytes(1, b"cmd=init\n"), None);
}

#[test]
fn nodes_are_told_in_blocks() {
    assert_eq!(mapping(&[0, 0, 1, 1, 2, 2]), "(vector,(0,3,2))");
    assert_eq!(mapping(&[0, 0, 0, 1]), "(vector,(0,1,3),(1,1,1))");
    assert_eq!(mapping(&[0, 1, 0, 1]), "(vector,(0,2,1),(0,2,1))");
}
