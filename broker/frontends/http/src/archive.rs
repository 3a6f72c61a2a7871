//! The archive in the admin service: converts between protobuf and the broker's types.

use raftmq_api::admin;
use raftmq_maintenance::archive::{CreatedBackup, RestorePlan};
use raftmq_telemetry::status::ArchiveStatus;

pub(super) fn status_message(status: ArchiveStatus) -> admin::ArchiveStatus {
    admin::ArchiveStatus {
        url: status.url,
        timeline: status.timeline,
        restorable_from_ms: status.restorable_from_ms,
        restorable_until_ms: status.restorable_until_ms,
        lag_ms: status.lag_ms,
        lag_bytes: status.lag_bytes,
        gaps: status.gaps,
        problem: status.problem,
    }
}

pub(super) fn backup_message(created: CreatedBackup) -> admin::CreateBackupResponse {
    let CreatedBackup {
        timeline,
        backup,
        is_new,
    } = created;
    admin::CreateBackupResponse {
        backup: Some(admin::Backup {
            name: backup.name,
            timeline,
            created_ms: backup.time_ms,
            log_end: backup.at.physical,
            expires_ms: backup.expires_ms,
        }),
        created: is_new,
    }
}

pub(super) fn plan_message(plan: RestorePlan) -> admin::PlanRestoreResponse {
    admin::PlanRestoreResponse {
        found: true,
        timeline: plan.timeline,
        restored_ms: plan.time_ms,
        bytes: plan.bytes,
        ..admin::PlanRestoreResponse::default()
    }
}
