//! The DNS domain of the Kubernetes cluster. Only certificates need it: all other names end in `.svc`, and the search
//! path of a pod completes them.

use std::sync::OnceLock;

use crate::pki::canonical_name;

const VARIABLE: &str = "RAFTMQ_CLUSTER_DOMAIN";
const DEFAULT: &str = "cluster.local";

static DOMAIN: OnceLock<String> = OnceLock::new();

/// Finds the domain for the life of the process: in `RAFTMQ_CLUSTER_DOMAIN`, or in the search path of its pod.
///
/// # Errors
/// Fails when the variable is not a DNS name.
pub fn find() -> Result<(), String> {
    let given = std::env::var(VARIABLE).unwrap_or_default();
    let resolver = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let found = choose(&given, &resolver)?;
    DOMAIN.get_or_init(|| found);
    Ok(())
}

/// Returns what [`find`] has found, or Kubernetes' default.
pub(crate) fn get() -> &'static str {
    DOMAIN.get().map_or(DEFAULT, String::as_str)
}

fn choose(given: &str, resolver: &str) -> Result<String, String> {
    let checked = |domain: &str| {
        let name = canonical_name(&format!("svc.{domain}"))?;
        name.strip_prefix("svc.").map(str::to_owned)
    };
    if !given.is_empty() {
        return checked(given)
            .ok_or_else(|| format!("{VARIABLE}: '{given}' is not a DNS name such as {DEFAULT}"));
    }
    // A kubelet begins the path with NAMESPACE.svc.DOMAIN and svc.DOMAIN.
    let searched = resolver.lines().find_map(|line| {
        let mut names = line.strip_prefix("search")?.split_whitespace();
        let (_, parent) = names.next()?.split_once('.')?;
        let services = names.next().filter(|second| *second == parent)?;
        checked(services.strip_prefix("svc.")?)
    });
    Ok(searched.unwrap_or_else(|| DEFAULT.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_domain_is_given_or_in_the_search_path_of_a_pod() {
        let of_pod =
            "nameserver 10.96.0.10\nsearch svc.svc.k8s.example svc.k8s.example k8s.example\n";
        for (given, resolver, expected) in [
            ("", of_pod, "k8s.example"),
            ("Other.Example.", of_pod, "other.example"),
            ("", "search office.example svc.example\n", DEFAULT),
            ("", "", DEFAULT),
        ] {
            assert_eq!(choose(given, resolver).as_deref(), Ok(expected));
        }
        for given in ["a b", ".example", "https://example", "."] {
            assert!(choose(given, of_pod).is_err(), "{given}");
        }
    }
}
