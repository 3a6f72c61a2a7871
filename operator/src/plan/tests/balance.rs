//! Leaders are spread over nodes and zones, with few hand-overs and only in calm times.

use super::*;

/// Groups led by the pods with these ordinals. Pods with the same ordinal run on the same node.
struct Cluster {
    leaders: Vec<u64>,
    spec: Value,
    /// Zone of each node, if known.
    zones: [Option<&'static str>; 3],
    is_calm: bool,
}

impl Cluster {
    fn led_by(leaders: &[u64]) -> Self {
        let names = (1..=leaders.len()).map(|number| json!({"name": format!("group-{number}")}));
        let groups: Vec<Value> = names.collect();
        Self {
            leaders: leaders.to_vec(),
            spec: json!({"storage": {"size": "10Gi"}, "groups": groups}),
            zones: [None; 3],
            is_calm: true,
        }
    }

    /// Creates a group in place of the default one.
    fn group(&self, name: &str, leader: u64) -> GroupWorld {
        let view = |id: u64| {
            let leads = id == leader + 1;
            formed(id, if leads { Role::Leader } else { Role::Follower })
        };
        let views: Vec<NodeView> = match self.spec["mode"] == "MasterSlave" {
            true => master_and_slaves(leader + 1),
            false => (1..=3).map(view).collect(),
        };
        let mut group = world(&views).groups.remove("broker-a").unwrap();
        let renamed = |ordinal: u64| format!("orders-{name}-{ordinal}");
        let mut view = (*group.view).clone();
        let pods = std::mem::take(&mut group.pods).into_values();
        let brokers = std::mem::take(&mut view.brokers).into_values();
        for ((ordinal, facts), broker) in (0..).zip(pods).zip(brokers) {
            let pod = renamed(ordinal);
            let facts = PodFacts {
                name: pod.clone(),
                ..facts
            };
            if let Some(zone) = self.zones[usize::try_from(ordinal).unwrap()] {
                group.zones.insert(pod.clone(), zone.to_owned());
            }
            group.pods.insert(pod.clone(), facts);
            view.brokers.insert(pod, broker);
        }
        group.view = Arc::new(view);
        schedule(&mut group);
        group
    }

    fn plan(&self, change: impl FnOnce(&mut World)) -> Plan {
        let cluster = validate(&resource(self.spec.clone()), &defaults()).unwrap();
        let (mut world, mut status) = (World::default(), settled());
        let known = serde_json::to_string(&status.groups.remove(0)).unwrap();
        for (id, leader) in cluster.groups.iter().zip(&self.leaders) {
            let name = &id.group;
            world.groups.insert(name.clone(), self.group(name, *leader));
            let known = serde_json::from_str(&known.replace("broker-a", name));
            status.groups.push(known.unwrap());
            if self.is_calm {
                world.calm.insert(name.clone());
            }
        }
        change(&mut world);
        let input = Input {
            cluster: &cluster,
            invalid: None,
            status: &status,
            world: &world,
            refused: &[],
            failures: &[],
            now: now(),
        };
        plan(input).unwrap()
    }

    /// Hands over until nothing is left to do, and returns the number of hand-overs.
    fn settle(&mut self) -> usize {
        for moves in 0..=self.leaders.len() {
            let Some(step) = self.plan(|_| {}).step else {
                return moves;
            };
            let Step::BalanceLeaders { group, ip: at, to } = step else {
                panic!("{step:?}");
            };
            let number: usize = group.group.strip_prefix("group-").unwrap().parse().unwrap();
            let leader = &mut self.leaders[number - 1];
            assert_eq!(at, ip(*leader), "who leads is asked");
            *leader = to - 1;
        }
        panic!("it does not settle: {:?}", self.leaders);
    }
}

#[test]
fn leaders_on_one_node_are_spread_when_all_is_calm() {
    let mut cluster = Cluster::led_by(&[1, 1]);
    cluster.is_calm = false;
    let waiting = cluster.plan(|_| {});
    assert_eq!((waiting.step, waiting.again), (None, UNBALANCED_REQUEUE));
    cluster.is_calm = true;
    let rolling = cluster.plan(|world| {
        let pods = &mut world.groups.get_mut("group-2").unwrap().pods;
        pods.values_mut().for_each(|pod| pod.terminating = true);
    });
    assert_ne!(
        rolling.step.map(|step| step.name()),
        Some("balance_leaders")
    );
    assert_eq!(cluster.settle(), 1);
    assert_ne!(cluster.leaders[0], cluster.leaders[1]);
    assert_eq!(cluster.plan(|_| {}).again, SETTLED_REQUEUE);
}

#[test]
fn nobody_is_moved_who_shall_stay() {
    let mut cluster = Cluster::led_by(&[1, 1]);
    cluster.spec["balanceLeaders"] = json!(false);
    assert_eq!(cluster.settle(), 0);
    let mut cluster = Cluster::led_by(&[1, 1]);
    cluster.spec["config"] = json!({"preferredLeaderId": "n1"});
    assert_eq!(cluster.settle(), 0);
    // A single group has nothing to balance.
    assert_eq!(Cluster::led_by(&[2]).settle(), 0);
    // Masters are not elected.
    let mut masters = Cluster::led_by(&[1, 1]);
    masters.spec["mode"] = json!("MasterSlave");
    let planned = masters.plan(|_| {});
    assert_eq!(condition(&planned.status, "Ready").0, "True");
    assert_eq!((planned.step, planned.again), (None, SETTLED_REQUEUE));
}

#[test]
fn zones_count_where_nodes_are_equal() {
    let mut cluster = Cluster::led_by(&[0, 1]);
    assert_eq!(cluster.settle(), 0);
    cluster.zones = [Some("a"), Some("a"), Some("b")];
    assert_eq!(cluster.settle(), 1);
    assert!(cluster.leaders.contains(&2));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    #[test]
    fn there_is_an_end_at_which_no_node_has_two_leaders_more_than_another(
        leaders in proptest::collection::vec(0..3_u64, 1..8),
    ) {
        let mut cluster = Cluster::led_by(&leaders);
        cluster.settle();
        let on = |node: u64| cluster.leaders.iter().filter(|leader| **leader == node).count();
        let counts = [on(0), on(1), on(2)];
        let most = counts.iter().max().unwrap();
        prop_assert!(counts.iter().all(|count| count + 1 >= *most), "{counts:?}");
    }
}
