//! Checks the passwords of `basicAuth`. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use headers::authorization::Basic;
use headers::{Authorization, HeaderMap, HeaderMapExt};
use narun_core::ids::SecretName;
use narun_core::secret_value::SecretValue;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;

use crate::rules::refusal::Refusal;
use crate::rules::users::{self, Password, Users};

/// The number of requests that wait for bcrypt, which takes up to a second and runs for one at a time. Guessing thus
/// takes no more than one CPU, and delays no user who has logged in.
const WAITING_MAX: usize = 64;

/// The number of logins that are remembered, so that bcrypt runs once for each.
const REMEMBERED_MAX: usize = 10_000;

pub(crate) struct Passwords {
    lists: Mutex<BTreeMap<SecretName, Arc<List>>>,
    waiting: Semaphore,
    hashing: Arc<Semaphore>,
}

struct List {
    users: Users,
    /// The digests of hash and password that bcrypt has accepted.
    accepted: Mutex<BTreeSet<Vec<u8>>>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self { lists: Mutex::default(), waiting: Semaphore::new(WAITING_MAX), hashing: Arc::new(Semaphore::new(1)) }
    }
}

impl Passwords {
    pub(crate) fn load(&self, secrets: &BTreeMap<SecretName, SecretValue>) {
        let mut lists = self.lists.lock();
        let list = |(name, value): (&SecretName, &SecretValue)| {
            let users = users::parse(value.expose());
            let same = lists.get(name).filter(|list| list.users == users).cloned();
            (name.clone(), same.unwrap_or_else(|| Arc::new(List { users, accepted: Mutex::default() })))
        };
        *lists = secrets.iter().map(list).collect();
    }

    /// Why some or all users of a secret cannot log in.
    pub(crate) fn trouble(&self, secret: &SecretName) -> Option<String> {
        let Some(list) = self.lists.lock().get(secret).cloned() else {
            return Some(format!("the secret `{secret}` does not exist, or the node may not read it"));
        };
        list.users.mistake.as_ref().map(|mistake| format!("the secret `{secret}` {mistake}"))
    }

    /// Returns the name of the user.
    pub(crate) async fn check(&self, secret: &SecretName, headers: &HeaderMap) -> Result<String, Refusal> {
        let list = self.lists.lock().get(secret).cloned();
        let list = list.filter(|list| !list.users.by_name.is_empty()).ok_or(Refusal::NoPasswords)?;
        let Authorization(given): Authorization<Basic> = headers.typed_get().ok_or(Refusal::Unauthorized)?;
        let known = list.users.by_name.get(given.username());
        // An unknown name takes as long as a wrong password.
        let is_right = match known.or_else(|| list.users.by_name.values().next()) {
            Some(Password::Digest(known)) => digest(&SHA256, given.password().as_bytes()).as_ref() == known,
            Some(Password::Bcrypt(hash)) => self.verify(&list, hash, given.password()).await?,
            None => false,
        };
        (is_right && known.is_some()).then(|| given.username().to_owned()).ok_or(Refusal::Unauthorized)
    }

    async fn verify(&self, list: &List, hash: &str, password: &str) -> Result<bool, Refusal> {
        let both = digest(&SHA256, [hash, password].concat().as_bytes()).as_ref().to_vec();
        if list.accepted.lock().contains(&both) {
            return Ok(true);
        }
        let _place = self.waiting.try_acquire().map_err(|_| Refusal::TooManyLogins)?;
        let turn = self.hashing.clone().acquire_owned().await;
        // A page sends its requests together.
        if list.accepted.lock().contains(&both) {
            return Ok(true);
        }
        let (hash, password) = (hash.to_owned(), password.to_owned());
        let is_right =
            narun_sys::blocking(move || turn.is_ok_and(|_turn| bcrypt::verify(password, &hash).unwrap_or(false))).await;
        let mut accepted = list.accepted.lock();
        if is_right && accepted.len() < REMEMBERED_MAX {
            accepted.insert(both);
        }
        Ok(is_right)
    }
}
