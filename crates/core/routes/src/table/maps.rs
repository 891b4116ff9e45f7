//! The maps of the table. A clone shares their structure, and a change copies only what it touches.

use std::any::Any;
use std::borrow::Borrow;
use std::hash::BuildHasherDefault;
use std::marker::PhantomData;
use std::sync::Arc;

use imbl::GenericHashMap;
pub(super) use imbl::OrdMap;
use imbl::shared_ptr::DefaultSharedPtr;

/// A persistent hash map whose hasher has no random state.
pub type FixedHashMap<K, V, H> = GenericHashMap<K, V, BuildHasherDefault<H>, DefaultSharedPtr>;

/// An ordered map whose values are each in an [`Arc`].
///
/// Each type of [`OrdMap`] takes long to compile. This one hides the type of its values from the
/// tree, so that all maps with the same type of key share their code.
pub(super) struct ArcMap<K, V> {
    tree: OrdMap<K, Arc<dyn Any + Send + Sync>>,
    values: PhantomData<V>,
}

impl<K: Ord + Clone, V: Any + Send + Sync> ArcMap<K, V> {
    pub fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.tree.get(key)?.downcast_ref()
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.tree.contains_key(key)
    }

    /// Returns a value that does not borrow the map.
    pub fn get_shared<Q: Ord + ?Sized>(&self, key: &Q) -> Option<Arc<V>>
    where
        K: Borrow<Q>,
    {
        Arc::clone(self.tree.get(key)?).downcast().ok()
    }

    /// Returns the earlier value.
    pub fn insert(&mut self, key: K, value: Arc<V>) -> Option<Arc<V>> {
        self.tree.insert(key, value)?.downcast().ok()
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<Arc<V>>
    where
        K: Borrow<Q>,
    {
        self.tree.remove(key)?.downcast().ok()
    }

    /// Removes a value so that it can be changed. Returns the default if there is none.
    pub fn take<Q: Ord + ?Sized>(&mut self, key: &Q) -> V
    where
        K: Borrow<Q>,
        V: Clone + Default,
    {
        Arc::unwrap_or_clone(self.remove(key).unwrap_or_default())
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.tree.keys()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.tree
            .iter()
            .filter_map(|(key, value)| Some((key, value.downcast_ref::<V>()?)))
    }
}

impl<K, V> Default for ArcMap<K, V> {
    fn default() -> ArcMap<K, V> {
        ArcMap {
            tree: OrdMap::new(),
            values: PhantomData,
        }
    }
}

impl<K, V> Clone for ArcMap<K, V> {
    fn clone(&self) -> ArcMap<K, V> {
        ArcMap {
            tree: self.tree.clone(),
            values: PhantomData,
        }
    }
}
