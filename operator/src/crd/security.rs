//! TLS and authentication of a `RaftCluster`: what is asked for, and how far it has come.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What Kubernetes allows as the name of a Secret or an issuer.
const OBJECT_NAME: &str = "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$";

/// Longest `caOverlapSeconds`: 90 days, which is less than a certificate has left when it is renewed.
const OVERLAP_SECONDS_MAX: u32 = 90 * 24 * 3600;

/// TLS for clients and between brokers.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tls {
    /// `Enforcing`: clients must use TLS. `Permissive`: they may. In both modes, brokers use TLS with each other.
    /// `Disabled` turns TLS off again.
    #[serde(default)]
    pub(crate) mode: TlsMode,

    /// A Secret with the certificate that clients see: `tls.crt`, `tls.key` and `ca.crt`. It must be valid for
    /// `NAME-namesrv.NAMESPACE.svc`. Without this and `issuerRef`, the operator's own CA issues the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub(crate) secret_name: Option<String>,

    /// An issuer of cert-manager for the certificate that clients see. It must provide `ca.crt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) issuer_ref: Option<IssuerRef>,

    /// DNS names or IP addresses for that certificate, besides those of the Services and the hosts of `listeners`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 253)))]
    #[x_kube(merge_strategy = kube::core::ListMerge::Set)]
    pub(crate) extra_names: Vec<String>,

    /// A Secret with `ca.crt`. When set, clients that use TLS must show a certificate from one of these CAs. Setting
    /// or removing it restarts the brokers, one after the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub(crate) client_ca_secret_name: Option<String>,

    /// How long a new CA is published before clients see a certificate from it, so that applications can load it.
    /// Unit: seconds.
    #[serde(default = "default_overlap")]
    #[schemars(range(max = OVERLAP_SECONDS_MAX), extend("format" = "int32"))]
    pub(crate) ca_overlap_seconds: u32,
}

impl Tls {
    /// Returns this mode, with the defaults of all other fields.
    #[must_use]
    pub(crate) fn of(mode: TlsMode) -> Self {
        Self {
            mode,
            secret_name: None,
            issuer_ref: None,
            extra_names: Vec::new(),
            client_ca_secret_name: None,
            ca_overlap_seconds: default_overlap(),
        }
    }
}

/// Whether clients must use TLS.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum TlsMode {
    /// They must.
    #[default]
    Enforcing,
    /// They may.
    Permissive,
    /// Brokers get no certificates.
    Disabled,
}

/// An issuer of cert-manager.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct IssuerRef {
    /// Name of the issuer.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub(crate) name: String,
    /// `Issuer`, which is the default, `ClusterIssuer`, or the kind of an external issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub(crate) kind: Option<String>,
    /// API group of an external issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) group: Option<String>,
}

/// Users and permissions.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Auth {
    /// `Enforcing`: a request needs a user with the permission for it. `Audit`: what would be refused is only logged
    /// and counted. `Disabled` turns authentication off again.
    #[serde(default)]
    pub(crate) mode: AuthMode,
}

/// Whether requests are checked, from the weakest to the strongest.
#[derive(
    JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default,
)]
pub(crate) enum AuthMode {
    /// Anyone may do anything.
    Disabled,
    /// What would be refused is logged and counted.
    Audit,
    /// A request needs a user with the permission for it.
    #[default]
    Enforcing,
}

/// How far TLS is turned on. Brokers in neighbouring stages can work together.
#[derive(
    JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord,
)]
pub(crate) enum TlsStage {
    /// Brokers have no certificates.
    Disabled,
    /// Brokers accept TLS, and require it from nobody.
    Offered,
    /// Brokers use TLS with each other.
    Permissive,
    /// Clients must use TLS too.
    Enforcing,
}

/// What the brokers are configured with. It is recorded here before they are; condition SecurityApplied says whether
/// they have all taken it over.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SecurityStatus {
    /// How far TLS is turned on. `Offered` lies between `Disabled` and `Permissive`.
    pub(crate) tls: TlsStage,
    /// How far authentication is turned on.
    pub(crate) auth: AuthMode,
    /// Whether clients that use TLS must show a certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) client_certificates: bool,
    /// Changes whenever a Secret of the brokers does. It says nothing about their content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<String>,
    /// SHA-256 of the CAs that are published for applications.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca_digest: Option<String>,
    /// The last value of the annotation `raftmq.io/renew-certificates` that was carried out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certificates_renewed: Option<String>,
    /// The last value of the annotation `raftmq.io/rotate-ca` that was carried out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca_rotated: Option<String>,
    /// The last value of the annotation `raftmq.io/rotate-credentials` that was carried out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) credentials_rotated: Option<String>,
}

impl SecurityStatus {
    /// Neither TLS nor authentication.
    pub(crate) const OPEN: Self = Self {
        tls: TlsStage::Disabled,
        auth: AuthMode::Disabled,
        client_certificates: false,
        revision: None,
        ca_digest: None,
        certificates_renewed: None,
        ca_rotated: None,
        credentials_rotated: None,
    };

    /// Whether new pods get certificates.
    #[must_use]
    pub(crate) fn has_tls(&self) -> bool {
        self.tls != TlsStage::Disabled
    }

    /// Whether new pods get the inner user.
    #[must_use]
    pub(crate) fn has_auth(&self) -> bool {
        self.auth != AuthMode::Disabled
    }
}

fn default_overlap() -> u32 {
    24 * 3600
}
