//! Reads and changes users at the leader of a Raft group.

use raftmq_api::admin;

pub use raftmq_api::admin::{PolicyEntry, User};

use super::BrokerError;
use super::topics::Leader;

/// Largest page of users that is accepted. Unit: bytes.
const LIST_BYTES_MAX: usize = 4 << 20;

impl Leader {
    /// Returns the next page of users, without their secrets; an empty one after the last.
    pub(crate) async fn users_after(&self, after: &str) -> Result<Vec<User>, BrokerError> {
        let mut client = self
            .client
            .clone()
            .max_decoding_message_size(LIST_BYTES_MAX);
        let request = admin::ListUsersRequest {
            name: String::new(),
            after: Some(after.to_owned()),
        };
        let mut users = self.answer(client.list_users(request)).await?.users;
        users.retain(|user| user.name.as_str() > after);
        Ok(users)
    }

    /// Replaces all of an existing user but its secrets.
    pub(crate) async fn put_rights(&self, user: User) -> Result<(), BrokerError> {
        let request = admin::PutUserRequest {
            user: Some(user),
            keeps_secrets: true,
        };
        self.answer(self.client.clone().put_user(request))
            .await
            .map(drop)
    }

    /// Returns the owner of a user, which is empty if it has none; `None` if the user does not exist.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses.
    pub(crate) async fn owner_of_user(&self, name: &str) -> Result<Option<String>, BrokerError> {
        Ok(self.user(name).await?.map(|user| user.owner))
    }

    /// Returns a user without its secrets.
    pub(crate) async fn user(&self, name: &str) -> Result<Option<User>, BrokerError> {
        let request = admin::ListUsersRequest {
            name: name.to_owned(),
            after: None,
        };
        let answer = self.answer(self.client.clone().list_users(request)).await?;
        Ok(answer.users.into_iter().find(|user| user.name == name))
    }

    /// Creates or replaces a user. Returns whether that changed anything.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses, as it does if the user has another owner.
    pub(crate) async fn put_user(&self, user: User) -> Result<bool, BrokerError> {
        let request = admin::PutUserRequest {
            user: Some(user),
            keeps_secrets: false,
        };
        let answer = self.answer(self.client.clone().put_user(request)).await?;
        Ok(answer.changed)
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses, as it does if the user has another owner.
    pub(crate) async fn delete_user(&self, name: &str, owner: &str) -> Result<(), BrokerError> {
        let request = admin::DeleteUserRequest {
            name: name.to_owned(),
            owner: owner.to_owned(),
        };
        let deleted = self.answer(self.client.clone().delete_user(request)).await;
        deleted.map(drop)
    }
}
