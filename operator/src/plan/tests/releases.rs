//! The release and the feature level in the status, and the way back to an earlier image.

use super::listeners::pass_over;
use super::*;

/// One group, whose brokers the test replaces.
struct Upgrade {
    status: RaftClusterStatus,
    world: World,
}

impl Upgrade {
    /// Brokers of the image `old`, whose highest level is 21.
    fn new() -> Self {
        let mut upgrade = Self {
            status: settled(),
            world: world(&leader_and_followers()),
        };
        upgrade.run("old", None, ("0.6.0", 21, 21));
        upgrade
    }

    /// Applies a specification. Returns the image of the StatefulSet, and whether the level is held.
    fn apply(&mut self, image: &str, held: Option<&str>) -> (String, bool) {
        let config = BTreeMap::from_iter(held.map(|level| ("raftFeatureLevelMax", level)));
        let spec = json!({"storage": {"size": "10Gi"}, "image": {"name": image}, "config": config});
        pass_over(
            &validate(&resource(spec), &defaults()).unwrap(),
            &mut self.status,
            &mut self.world,
        );
        let child =
            |kind: &str, name: &str| &self.world.children[&(kind.to_owned(), name.to_owned())];
        let pod = &child("StatefulSet", "orders-broker-a")["spec"]["template"]["spec"];
        let files = child("ConfigMap", &cluster().groups[0].nodes()).to_string();
        (
            pod["containers"][0]["image"].as_str().unwrap().to_owned(),
            files.contains("raftFeatureLevelMax=21"),
        )
    }

    /// Applies a specification, and lets all brokers report this release, level and highest level.
    fn run(&mut self, image: &str, held: Option<&str>, (release, level, most): (&str, u8, u8)) {
        self.apply(image, held);
        let views = leader_and_followers().into_iter().map(|view| NodeView {
            release: release.to_owned(),
            feature_level: level,
            feature_level_max: most,
            ..view
        });
        self.world.groups = world(&Vec::from_iter(views)).groups;
        self.apply(image, held);
    }
}

#[test]
fn an_image_that_is_known_to_be_too_old_is_not_rolled_out() {
    let mut upgrade = Upgrade::new();
    upgrade.run("new", None, ("0.7.0", 24, 24));
    // As in a hibernation.
    upgrade.world.groups = world(&[]).groups;
    for image in [
        "old",
        "registry.example/raftmq:0.6.0",
        "raftmq:0.5.0@sha256:00",
    ] {
        assert_eq!(upgrade.apply(image, None).0, "new");
        let (_, reason, message) = condition(&upgrade.status, "ConfigApplied");
        assert_eq!(reason, "ImageTooOld");
        assert!(
            message.contains(image) && message.contains("level 24"),
            "{message}"
        );
    }
    let group = &upgrade.status.groups[0];
    assert_eq!(
        (group.release.as_deref(), group.feature_level),
        (Some("0.7.0"), Some(24))
    );
    for image in ["registry.example/broker:0.6.0", "raftmq:0.60.0"] {
        assert_eq!(
            upgrade.apply(image, None).0,
            image,
            "nothing is known of it"
        );
    }
}

#[test]
fn a_revert_that_also_removes_the_hold_goes_back_before_the_level_rises() {
    let mut upgrade = Upgrade::new();
    upgrade.run("new", Some("21"), ("0.7.0", 21, 24));
    assert_eq!(upgrade.apply("old", None), ("old".to_owned(), true));
    let pods = &mut upgrade.world.groups.get_mut("broker-a").unwrap().pods;
    pods.values_mut()
        .for_each(|pod| pod.revision = Some("r0".to_owned()));
    assert_eq!(upgrade.apply("old", None), ("old".to_owned(), true));
    upgrade.run("old", None, ("0.6.0", 21, 21));
    assert_eq!(upgrade.apply("old", None), ("old".to_owned(), false));
}
