//! Where certificates come from: the operator's CA, a Secret of the user, or cert-manager. What is missing or bad here
//! is reported, and never reaches a pod.

use k8s_openapi::jiff::SignedDuration;

use super::{Finding, Pass, finding, stages, taken};
use crate::build::security::certificate;
use crate::crd::{IssuerRef, Tls};
use crate::names::{self, ANNOTATION_ROTATE_CA};
use crate::pki::{Bundle, Identity, explain};
use crate::secrets::{CERTIFICATE, Data, Generate, SERVER_CA};

/// A CA is replaced when it has this long left, so that no certificate outlives its CA.
const CA_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(2 * 365 * 24);

const MISSING: &str = "SecretMissing";
const INVALID: &str = "SecretInvalid";

/// What cert-manager writes on its Secrets.
const ANNOTATION_CERTIFICATE: &str = "cert-manager.io/certificate-name";

/// A usable source of certificates.
#[derive(Clone)]
pub(super) struct Source<'a> {
    /// The CA that signs them, or the finished certificate.
    pub(super) data: &'a Data,
    pub(super) is_ca: bool,
    /// What must be trusted to accept them.
    pub(super) roots: Bundle,
}

/// Returns the operator's CA; `None` if it is unusable, or is replaced in this pass.
pub(super) fn own_ca<'a>(pass: &mut Pass<'a>) -> Option<Source<'a>> {
    let name = names::ca(&pass.cluster.name);
    let request = pass.cluster.requests.rotate_ca.as_deref();
    let read = |data| {
        Ok((
            data,
            Identity::read(data)?,
            Bundle::read(data, CERTIFICATE)?,
        ))
    };
    let found = match pass.checked(pass.own(&name))? {
        Some(data) => read(data).map_err(|why: String| invalid(&name, &why)),
        None => Err(missing(&name)),
    };
    let is_used = stages::workloads(pass.world)
        .iter()
        .any(|secured| secured.tls);
    let is_requested = request.is_some() && request != pass.status.ca_rotated.as_deref();
    match found {
        Ok((data, ca, roots))
            if data.answers(request) && pass.now.duration_until(ca.expires) > CA_RENEW_BEFORE =>
        {
            return Some(Source {
                data,
                is_ca: true,
                roots,
            });
        }
        // Applications trust the lost CA, so a person decides.
        Err(Finding { reason, message }) if is_used && !is_requested => {
            let message = format!(
                "{message}, so no certificate can be renewed: restore it, or start a new CA with `kubectl annotate \
                 raft {} --overwrite {ANNOTATION_ROTATE_CA}=$(date +%s) -n {}`",
                pass.cluster.name, pass.cluster.namespace
            );
            pass.plan.problems.push(finding(reason, message));
        }
        _ => {
            let mut data = Data::default();
            data.answer(request);
            let cluster = pass.cluster.name.clone();
            pass.write(name, data, Some(Generate::Ca { cluster }));
        }
    }
    None
}

/// Returns the source of the certificate that clients see.
pub(super) fn server<'a>(
    pass: &mut Pass<'a>,
    tls: &Tls,
    ca: Option<&Source<'a>>,
) -> Option<Source<'a>> {
    let found = match (&tls.secret_name, &tls.issuer_ref) {
        (Some(name), _) => provided(pass, name),
        (None, Some(issuer)) => issued(pass, issuer),
        (None, None) => return ca.cloned(),
    };
    pass.checked(found)
}

/// Returns the CAs of client certificates.
pub(super) fn client_ca(pass: &Pass<'_>, name: &str) -> Result<Bundle, Finding> {
    let stored = pass.stored(name)?.ok_or_else(|| missing(name))?;
    Bundle::read(&stored.data, SERVER_CA).map_err(|why| invalid(name, &why))
}

fn provided<'a>(pass: &Pass<'a>, name: &str) -> Result<Source<'a>, Finding> {
    let data = &pass.stored(name)?.ok_or_else(|| missing(name))?.data;
    let identity = Identity::read(data).map_err(|why| invalid(name, &why))?;
    let roots = Bundle::read(data, SERVER_CA).map_err(|why| invalid(name, &why))?;
    if let Err(error) = identity.verify(&roots, pass.now) {
        return Err(invalid(
            name,
            &format!(
                "{CERTIFICATE} fails the check against {SERVER_CA}: {}",
                explain(&error)
            ),
        ));
    }
    let host = names::server_name(&pass.cluster.name, &pass.cluster.namespace);
    if !identity.is_valid_for(&host) {
        return Err(invalid(
            name,
            &format!("{CERTIFICATE} is not valid for the name {host}"),
        ));
    }
    Ok(Source {
        data,
        is_ca: false,
        roots,
    })
}

fn issued<'a>(pass: &mut Pass<'a>, issuer: &IssuerRef) -> Result<Source<'a>, Finding> {
    if let Some(why) = &pass.world.secrets.issuer_problem {
        return Err(finding(
            "IssuerUnavailable",
            format!("spec.tls.issuerRef cannot be used: {why}"),
        ));
    }
    let request = certificate(pass.cluster, issuer);
    let key = (request.resource.kind.clone(), request.name.clone());
    let name = &key.1;
    let stored = pass.stored(name)?;
    let issued_for = stored.map(|stored| {
        stored
            .metadata
            .annotations
            .as_ref()?
            .get(ANNOTATION_CERTIFICATE)
    });
    // cert-manager would overwrite it.
    if issued_for.is_some_and(|certificate| certificate != Some(name)) {
        return Err(taken(name));
    }
    pass.plan.objects.push(request);
    if stored.is_some() {
        return provided(pass, name);
    }
    let conditions = pass
        .world
        .children
        .get(&key)
        .and_then(|found| found["status"]["conditions"].as_array());
    let ready = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition["type"] == "Ready");
    let words = ready
        .and_then(|ready| ready["message"].as_str())
        .unwrap_or("it has not reported on it");
    Err(finding(
        "CertificatePending",
        format!("cert-manager has not issued Certificate {name}: {words}"),
    ))
}

fn missing(name: &str) -> Finding {
    finding(MISSING, format!("Secret {name} does not exist"))
}

fn invalid(name: &str, why: &str) -> Finding {
    finding(INVALID, format!("Secret {name}: {why}"))
}
