//! The definitions as files.

use kube::{CustomResourceExt as _, ResourceExt as _};
use serde_yaml::Value;

use super::{RaftBackup, RaftCluster, RaftGroup, RaftTopic, RaftUser};

/// Returns the definitions as YAML, as `raftmq-operator crd` prints them and `crds/` has them: pairs of file name and
/// content.
///
/// # Errors
/// Fails when a definition cannot be serialized to YAML, which a test rules out.
pub fn definitions() -> Result<Vec<(String, String)>, serde_yaml::Error> {
    let definitions = [
        RaftBackup::crd(),
        RaftCluster::crd(),
        RaftGroup::crd(),
        RaftTopic::crd(),
        RaftUser::crd(),
    ];
    let texts = definitions.iter().map(|definition| {
        let file = format!("{}.yaml", definition.name_any());
        let mut yaml = serde_yaml::to_value(definition)?;
        unwrap_descriptions(&mut yaml);
        Ok((file, serde_yaml::to_string(&yaml)?))
    });
    texts.collect()
}

/// Joins the lines of each paragraph of a description. They come from doc comments, and `kubectl explain` would wrap
/// each line again.
fn unwrap_descriptions(value: &mut Value) {
    match value {
        Value::Mapping(fields) => {
            if let Some(Value::String(text)) = fields.get_mut("description") {
                let paragraphs = text.split("\n\n").map(|lines| lines.replace('\n', " "));
                *text = paragraphs.collect::<Vec<_>>().join("\n\n");
            }
            fields.values_mut().for_each(unwrap_descriptions);
        }
        Value::Sequence(items) => items.iter_mut().for_each(unwrap_descriptions),
        _ => {}
    }
}
