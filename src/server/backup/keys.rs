//! The keys of an encrypted location.
//!
//! A location has one [`DataKey`]. The object `backups/ID.key` holds it, encrypted with the operator's key of
//! that id. So another key needs only another such object. A location is encrypted if it has any.
//!
//! All backups depend on that object. So `backups/ID.key-copy` has the same bytes, each backup writes both
//! again, and a program that still has the data key in memory puts them back if both are lost.
//!
//! Promises: a program with a key neither writes nor accepts a plain object, and one without a key writes
//! nothing into an encrypted location. The data key is created under the write lock, so there is only one.
//! The last key cannot be removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;

use super::cipher::{BackupKey, Cipher, DataKey};
use super::lock::{self, locked};
use super::repository::{Repository, TAILS, ids, manifest_object};
use super::store::{Objects, is_plain};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::time;

/// The most keys of one location.
const KEYS_MAX: usize = 16;
/// The first version with copies. Release 0.6.0 would leave the copy of a key that it removes.
const KEY_COPIES: ClusterVersion = ClusterVersion::FENCES;
/// This many objects of each kind are read to learn how a location's data is encrypted. Some may be damaged.
const SAMPLES_MAX: usize = 4;

/// An operator's key, and the data key that it has opened.
pub(super) struct Keyring {
    source: BackupKey,
    /// `None` until it is read.
    own: ArcSwapOption<Cipher>,
    data: ArcSwapOption<DataKey>,
}

impl Keyring {
    async fn own(&self) -> Result<Arc<Cipher>, Error> {
        match self.own.load_full() {
            Some(own) => Ok(own),
            None => self.read().await,
        }
    }

    async fn read(&self) -> Result<Arc<Cipher>, Error> {
        let source = self.source.clone();
        let read = tokio::task::spawn_blocking(move || source.load()).await;
        let own = Arc::new(read.map_err(|why| Error::Unavailable(format!("cannot read the key: {why}")))??);
        self.own.store(Some(own.clone()));
        Ok(own)
    }

    /// The operator's key may have been replaced while this program ran.
    async fn read_again(&self) {
        if let Err(why) = self.read().await {
            tracing::info!(%why, "cannot read the key of the backups again");
        }
    }
}

fn key_object(id: &str) -> String {
    format!("backups/{id}.key")
}

fn copy_object(id: &str) -> String {
    format!("backups/{id}.key-copy")
}

fn key_ids_in(listed: &[(String, i64)]) -> Vec<String> {
    let is_id = |id: &&str| id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let found = ids(listed, ".key").chain(ids(listed, ".key-copy")).filter(is_id);
    BTreeSet::from_iter(found).into_iter().map(str::to_owned).collect()
}

/// Whether a location can be opened by a program that starts now.
pub(super) enum KeyState {
    /// It has neither keys nor data.
    Empty,
    /// It has the data key, or this program needs none.
    Sound,
    /// Only this program's memory has the data key. Other programs get this error.
    OnlyInMemory(Error),
}

impl Objects {
    async fn key_ids(&self) -> Result<Vec<String>, Error> {
        Ok(key_ids_in(&self.list("backups").await?))
    }

    /// Fails unless this program's key, or its lack of one, fits the location. Writes nothing.
    pub async fn unlock(&self) -> Result<(), Error> {
        self.unlock_listed(&self.list("backups").await?).await
    }

    /// The same with a list of the folder `backups`.
    pub async fn unlock_listed(&self, listed: &[(String, i64)]) -> Result<(), Error> {
        Box::pin(self.key_state(listed)).await.map(drop)
    }

    /// Unlocks the location, and tells where the data key was found.
    ///
    /// # Errors
    /// `Damaged` if the key fits, or may fit, and the data key is lost.
    pub(super) async fn key_state(&self, listed: &[(String, i64)]) -> Result<KeyState, Error> {
        let location = &self.location;
        let mut known = key_ids_in(listed);
        let Some(keyring) = &self.keyring else {
            return match known.is_empty() {
                true => Ok(KeyState::Sound),
                false => Err(Error::FailedPrecondition(format!(
                    "{location} is encrypted, and needs the key {}: give it with --key-file or \
                     --key-command, to a node with --backup-key-file, or to a standby with --follow-key-file",
                    known.join(" or ")
                ))),
            };
        };
        if !known.is_empty() {
            return self.open_data_key(keyring, listed, &known).await;
        }

        if self.samples(listed).await?.is_empty() {
            // A location that was emptied gets a new data key, because its keys may have leaked.
            if keyring.data.swap(None).is_some() {
                keyring.read_again().await;
            }
            return keyring.own().await.map(|_| KeyState::Empty);
        }

        // Another program may have begun the first backup meanwhile.
        known = self.key_ids().await?;
        if !known.is_empty() {
            return self.open_data_key(keyring, listed, &known).await;
        }
        if self.has_plain_data(listed).await? {
            return Err(Error::FailedPrecondition(format!(
                "a key was given, but the backups in {location} are plain: read them without a key, and give \
                 encrypted ones a new location"
            )));
        }
        let lost = Error::Damaged(format!(
            "{location} has encrypted data, but no file `backups/ID.key` with its data key: put that file \
             back from a copy, or give the backups a new location"
        ));
        self.recall_data_key(keyring, listed, lost).await
    }

    async fn open_data_key(
        &self,
        keyring: &Keyring,
        listed: &[(String, i64)],
        known: &[String],
    ) -> Result<KeyState, Error> {
        let location = &self.location;
        if !known.contains(&keyring.own().await?.id()) {
            keyring.read_again().await;
        }
        let own = keyring.own().await?;
        if !known.contains(&own.id()) {
            return Err(Error::FailedPrecondition(format!(
                "the key {} does not open {location}: give the key {}",
                own.id(),
                known.join(" or ")
            )));
        }

        let name = key_object(&own.id());
        for object in [name.clone(), copy_object(&own.id())] {
            let wrapped = self.stored_if_any(&object).await?;
            if let Some(data) = wrapped.and_then(|wrapped| DataKey::from_wrapped(&name, &wrapped, &own)) {
                keyring.data.store(Some(Arc::new(data)));
                return Ok(KeyState::Sound);
            }
        }
        let lost = Error::Damaged(format!(
            "{location}/{name} is damaged: replace it with a copy, or give another key of the location"
        ));
        self.recall_data_key(keyring, listed, lost).await
    }

    /// Goes on with the data key in memory if it decrypts the location's data, which may have been replaced.
    async fn recall_data_key(
        &self,
        keyring: &Keyring,
        listed: &[(String, i64)],
        lost: Error,
    ) -> Result<KeyState, Error> {
        let Some(data) = keyring.data.load_full() else { return Err(lost) };
        for name in self.samples(listed).await? {
            let stored = self.stored_if_any(&name).await?;
            if stored.is_some_and(|stored| data.cipher.decrypt(&name, &stored).is_some()) {
                return Ok(KeyState::OnlyInMemory(lost));
            }
        }
        Err(lost)
    }

    /// The names of a few manifests, or without any of a few other objects with data.
    async fn samples(&self, listed: &[(String, i64)]) -> Result<Vec<String>, Error> {
        let mut names = Vec::from_iter(ids(listed, ".manifest").map(manifest_object));
        for folder in ["chunks", "log", TAILS] {
            if names.is_empty() {
                names.extend(self.list(folder).await?.into_iter().map(|(name, _)| name));
            }
        }
        Ok(names.into_iter().rev().take(SAMPLES_MAX).collect())
    }

    async fn has_plain_data(&self, listed: &[(String, i64)]) -> Result<bool, Error> {
        for name in self.samples(listed).await? {
            if self.stored_if_any(&name).await?.is_some_and(|stored| is_plain(&stored)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn stored_if_any(&self, name: &str) -> Result<Option<Bytes>, Error> {
        match self.get_stored(name).await {
            Err(Error::NotFound(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// The data key; `None` for a program without a key.
    pub(super) async fn data_key(&self) -> Result<Option<Arc<DataKey>>, Error> {
        let Some(keyring) = &self.keyring else { return Ok(None) };
        if keyring.data.load().is_none() {
            self.unlock().await?;
        }
        let missing = || Error::NotFound(format!("{} has no encrypted backup yet", self.location));
        keyring.data.load_full().map(Some).ok_or_else(missing)
    }

    /// Writes the objects of all keys again, if this program has a key. A new location gets its data key. The
    /// caller has the write lock.
    pub(super) async fn store_keys(&self, version: ClusterVersion) -> Result<(), Error> {
        let Some(keyring) = &self.keyring else { return Ok(()) };
        let listed = self.list("backups").await?;
        let data = match self.key_state(&listed).await? {
            KeyState::Empty => Some(Arc::new(DataKey::random())),
            KeyState::Sound => keyring.data.load_full(),
            KeyState::OnlyInMemory(lost) => {
                tracing::warn!(%lost, "writing the data key of the backups back from memory");
                // The operator may have removed the key with which this program began.
                keyring.read_again().await;
                keyring.data.load_full()
            }
        };
        let emptied = || Error::Unavailable(format!("{} was emptied meanwhile: try again", self.location));
        let data = data.ok_or_else(emptied)?;

        let own = keyring.own().await?;
        let wrapped = self.wrap(&data, &own)?;
        self.store_key(&own.id(), &wrapped, version).await?;
        keyring.data.store(Some(data));

        for id in key_ids_in(&listed).into_iter().filter(|id| *id != own.id()) {
            self.renew_other_key(&id, version).await?;
        }
        Ok(())
    }

    fn wrap(&self, data: &DataKey, with: &Cipher) -> Result<Bytes, Error> {
        let name = key_object(&with.id());
        data.wrap(&name, with).map(Bytes::from).map_err(|why| self.failed("encrypt", &name, why))
    }

    async fn store_key(&self, id: &str, wrapped: &Bytes, version: ClusterVersion) -> Result<(), Error> {
        self.replace_stored(&key_object(id), wrapped.clone()).await?;
        if version >= KEY_COPIES {
            self.replace_stored(&copy_object(id), wrapped.clone()).await?;
        }
        Ok(())
    }

    /// Renews the objects of a key that this program lacks. It cannot tell which of two is damaged, so each
    /// keeps its own bytes, and only a missing one gets those of the other.
    async fn renew_other_key(&self, id: &str, version: ClusterVersion) -> Result<(), Error> {
        let first = self.read_twice(&key_object(id)).await?;
        let copy = self.read_twice(&copy_object(id)).await?;
        if let Some(wrapped) = first.as_ref().or(copy.as_ref()) {
            self.replace_stored(&key_object(id), wrapped.clone()).await?;
        }
        if let Some(wrapped) = copy.or(first)
            && version >= KEY_COPIES
        {
            self.replace_stored(&copy_object(id), wrapped).await?;
        }
        Ok(())
    }

    /// Reads bytes that cannot be checked, so that one bad read does not replace them.
    async fn read_twice(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let stored = self.stored_if_any(name).await?;
        if self.stored_if_any(name).await? != stored {
            return Err(self.failed("read", name, "two reads gave different bytes; check the storage"));
        }
        Ok(stored)
    }
}

impl Repository {
    /// Encrypts the backups with a key, and accepts only encrypted ones. The location must be new, or have
    /// been used with that key. Blocks while it reads the key.
    ///
    /// # Errors
    /// `Invalid` if the key cannot be read. Whether it fits the location shows at the first use.
    pub fn with_key(mut self, key: BackupKey) -> Result<Repository, Error> {
        let own = ArcSwapOption::from_pointee(key.load()?);
        self.objects.keyring = Some(Keyring { source: key, own, data: ArcSwapOption::empty() });
        Ok(self)
    }

    /// The same, but the key is read at the first use, and again after each failure.
    #[doc(hidden)]
    pub fn with_key_on_demand(mut self, key: BackupKey) -> Repository {
        let (own, data) = (ArcSwapOption::empty(), ArcSwapOption::empty());
        self.objects.keyring = Some(Keyring { source: key, own, data });
        self
    }

    /// Lets backups begin a location in S3 without a key. Every reader of the bucket then has all data and
    /// secrets of the cluster.
    pub fn unencrypted(self) -> Repository {
        Repository { may_begin_plain: true, ..self }
    }

    /// Fails unless a backup would be written with a key, or may be written without one. Writes nothing.
    pub(crate) async fn check_encryption(&self) -> Result<(), Error> {
        let listed = self.objects.list("backups").await?;
        self.objects.unlock_listed(&listed).await?;

        // The files of a directory are private.
        let needs_key = self.objects.directory().is_none() && !self.may_begin_plain;
        if self.is_encrypted() || !needs_key || self.objects.has_plain_data(&listed).await? {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "{} is a new location in S3, and needs a key, because backups contain all data and secrets: make \
             one with `openssl rand -hex 32`, and give it with --key-file, or to a node with \
             --backup-key-file. For plain backups, give --unencrypted, or to a node --backup-unencrypted",
            self.location()
        )))
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.objects.keyring.is_some()
    }

    /// The id of the key that was given.
    #[doc(hidden)]
    pub fn own_key_id(&self) -> Option<String> {
        self.objects.keyring.as_ref()?.own.load().as_ref().map(|own| own.id())
    }

    /// The ids of the keys that open the location. Empty if it is not encrypted.
    #[doc(hidden)]
    pub async fn key_ids(&self) -> Result<Vec<String>, Error> {
        self.objects.key_ids().await
    }

    /// Lets another key open the location too, and returns its id.
    #[doc(hidden)]
    pub async fn add_key(&self, key: &BackupKey) -> Result<String, Error> {
        let new = key.load()?;
        let work = async {
            let (data, known) = self.present_keys().await?;
            if known.len() >= KEYS_MAX && !known.contains(&new.id()) {
                return Err(Error::LimitReached(format!(
                    "{} has {KEYS_MAX} keys, which is the limit: remove one with --remove-key",
                    self.location()
                )));
            }

            // The next backup adds the copy, because only it knows the cluster's version.
            let wrapped = self.objects.wrap(&data, &new)?;
            self.objects.replace_stored(&key_object(&new.id()), wrapped).await.map(|()| new.id())
        };
        locked(&self.objects, (lock::WRITE, time::seed()), Box::pin(work)).await
    }

    /// Removes another key than the one that was given, which is thereby known to remain and to work.
    #[doc(hidden)]
    pub async fn remove_key(&self, id: &str) -> Result<(), Error> {
        let work = async {
            let (_, known) = self.present_keys().await?;
            let location = self.location();
            if !known.iter().any(|other| other == id) {
                return Err(Error::NotFound(format!(
                    "{location} has no such key: it has {}",
                    known.join(", ")
                )));
            }
            if self.own_key_id().as_deref() == Some(id) {
                return Err(Error::FailedPrecondition(format!(
                    "the key {id} cannot remove itself: give a key that is to stay with --key-file"
                )));
            }
            self.objects.delete(&copy_object(id)).await?;
            self.objects.delete(&key_object(id)).await
        };
        locked(&self.objects, (lock::WRITE, time::seed()), Box::pin(work)).await
    }

    /// The data key and the ids of all keys. The caller has the write lock.
    async fn present_keys(&self) -> Result<(Arc<DataKey>, Vec<String>), Error> {
        self.objects.unlock().await?;
        let data = self.objects.data_key().await?.ok_or_else(|| {
            Error::FailedPrecondition(format!(
                "{} is not encrypted: give encrypted backups a new location",
                self.location()
            ))
        })?;
        Ok((data, self.objects.key_ids().await?))
    }
}
