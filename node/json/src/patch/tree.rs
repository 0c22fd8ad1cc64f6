//! A lossless syntax tree that borrows from validated JSON. Writing an unchanged tree reproduces the text.
//!
//! The functions here are recursive. Validation and the editor bound the depth of every tree.

use std::borrow::Cow;

use crate::paths;

/// A JSON value.
#[derive(Clone)]
pub enum Value<'a> {
    /// The text of a string, number, boolean or null.
    Scalar(&'a [u8]),
    /// An array.
    Array(Container<'a>),
    /// An object.
    Object(Container<'a>),
}

/// The content of an array or object.
#[derive(Clone, Default)]
pub struct Container<'a> {
    /// Elements by index, or members sorted by name. Look up many names in this order: in a wide object, random lookups
    /// miss the processor's cache and take several times as long.
    #[allow(clippy::vec_box)] // An insertion shifts only pointers.
    pub items: Vec<Box<Item<'a>>>,
    /// Whitespace before the closing bracket.
    padding: &'a [u8],
    /// The `order` to assign to the next member that is added.
    next_order: usize,
}

/// A member, an element or the root, with the text around its value.
#[derive(Clone)]
pub struct Item<'a> {
    /// The decoded name of a member.
    pub name: Cow<'a, [u8]>,
    /// The value.
    pub value: Value<'a>,
    /// The text before the value: whitespace and, for a member, the quoted name and the colon.
    prefix: Cow<'a, [u8]>,
    /// Whitespace between the value and the next comma.
    suffix: &'a [u8],
    /// Position of a member in the text of its object. Always 0 for elements.
    order: usize,
}

/// The measurements that the document limits apply to.
#[derive(Clone, Copy)]
pub struct Size {
    /// Length of the text.
    pub bytes: usize,
    /// Number of members and elements, across all levels.
    pub members: usize,
    /// Nesting depth; 0 for a scalar.
    pub depth: usize,
}

impl<'a> Value<'a> {
    /// Returns whether this is `null`.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Scalar(b"null"))
    }

    /// Returns the decoded content if this is a string.
    pub fn as_string(&self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Scalar(text) => crate::unquote(text),
            Self::Array(_) | Self::Object(_) => None,
        }
    }

    /// Appends the members that only `other` has, recursively. Does nothing unless both values are objects.
    pub fn add_missing(&mut self, other: Self) {
        let (Self::Object(object), Self::Object(other)) = (self, other) else { return };
        let mut added = Vec::new();
        for item in other.items {
            let Item { name, value, order, .. } = *item;
            match object.find(&name) {
                Ok(index) => object.items[index].value.add_missing(value),
                Err(_) => added.push(Item { order, ..Item::member(name, value) }),
            }
        }
        object.add_members(added);
    }

    /// Measures the value by visiting all its members.
    pub fn size(&self) -> Size {
        let Container { items, padding, .. } = match self {
            Self::Scalar(text) => return Size { bytes: text.len(), members: 0, depth: 0 },
            Self::Array(container) | Self::Object(container) => container,
        };
        let punctuation = 2 + items.len().saturating_sub(1);
        let mut size = Size { bytes: punctuation + padding.len(), members: items.len(), depth: 1 };
        for item in items {
            let inner = item.value.size();
            size.bytes += item.overhead_bytes() + inner.bytes;
            size.members += inner.members;
            size.depth = size.depth.max(inner.depth + 1);
        }
        size
    }

    /// Appends the text of the value.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (open, container, close) = match self {
            Self::Scalar(text) => return out.extend_from_slice(text),
            Self::Array(container) => (b'[', container, b']'),
            Self::Object(container) => (b'{', container, b'}'),
        };
        out.push(open);
        for (index, item) in container.in_text_order().into_iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            item.write(out);
        }
        out.extend_from_slice(container.padding);
        out.push(close);
    }
}

impl<'a> Container<'a> {
    /// Returns the index of a member, or the index at which to insert it.
    pub(super) fn find(&self, name: &[u8]) -> Result<usize, usize> {
        self.items.binary_search_by(|item| (*item.name).cmp(name))
    }

    pub(super) fn member(&self, name: &[u8]) -> Option<&Value<'a>> {
        self.find(name).ok().map(|index| &self.items[index].value)
    }

    pub(super) fn in_text_order(&self) -> Vec<&Item<'a>> {
        let mut items: Vec<_> = self.items.iter().map(|item| &**item).collect();
        if !items.is_sorted_by_key(|item| item.order) {
            items.sort_by_cached_key(|item| item.order);
        }
        items
    }

    /// Returns the members in the order of the text, each with the value of the same name in `other`.
    pub(super) fn matched<'b, 'o>(
        &'b self,
        other: &'b Container<'o>,
    ) -> Vec<(&'b Item<'a>, Option<&'b Value<'o>>)> {
        let mut pairs = Vec::from_iter(self.items.iter().map(|it| (&**it, other.member(&it.name))));
        pairs.sort_by_cached_key(|(item, _)| item.order);
        pairs
    }

    /// Creates a member that will be written after all existing ones. The caller inserts it.
    pub(super) fn new_member(&mut self, name: Cow<'a, [u8]>, value: Value<'a>) -> Item<'a> {
        let order = self.next_order;
        self.next_order += 1;
        Item { order, ..Item::member(name, value) }
    }

    /// Merges the members of `patch` into this object (RFC 7396). Removes and adds members in bulk, because doing so
    /// one by one would take quadratic time.
    pub(super) fn merge(&mut self, mut patch: Self) {
        self.items.retain(|item| !patch.member(&item.name).is_some_and(Value::is_null));
        patch.items.retain(|item| !item.value.is_null());
        let mut added = Vec::new();
        for item in patch.items {
            let Item { name, value, order, .. } = *item;
            let target = self.find(&name).ok().map(|index| &mut self.items[index].value);
            match (target, value) {
                (Some(Value::Object(target)), Value::Object(patch)) => target.merge(patch),
                (Some(target), value) => *target = without_null_members(value),
                (None, value) => {
                    added.push(Item { order, ..Item::member(name, without_null_members(value)) });
                }
            }
        }
        self.add_members(added);
    }

    /// Adds members that are sorted by name. They will be written after the existing ones, by their `order`.
    fn add_members(&mut self, members: Vec<Item<'a>>) {
        let first_order = self.next_order;
        for member in members {
            let order = first_order + member.order;
            self.next_order = self.next_order.max(order + 1);
            self.items.push(Box::new(Item { order, ..member }));
        }
        // The stable sort merges two sorted runs in linear time.
        self.items.sort_by(|a, b| a.name.cmp(&b.name));
    }
}

/// Removes null members from an object and its nested objects. A merge patch does not look inside arrays.
fn without_null_members(mut value: Value<'_>) -> Value<'_> {
    let mut pending = vec![&mut value];
    while let Some(next) = pending.pop() {
        if let Value::Object(object) = next {
            object.items.retain(|item| !item.value.is_null());
            pending.extend(object.items.iter_mut().map(|item| &mut item.value));
        }
    }
    value
}

impl<'a> Item<'a> {
    fn member(name: Cow<'a, [u8]>, value: Value<'a>) -> Self {
        let mut prefix = Vec::with_capacity(name.len() + 3);
        write_string(&name, &mut prefix);
        prefix.push(b':');
        Self { name, value, prefix: prefix.into(), suffix: &[], order: 0 }
    }

    pub(super) fn element(value: Value<'a>) -> Self {
        Self { name: Cow::default(), value, prefix: Cow::default(), suffix: &[], order: 0 }
    }

    /// Returns the length of the text around the value.
    pub(super) fn overhead_bytes(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.prefix);
        self.value.write(out);
        out.extend_from_slice(self.suffix);
    }
}

/// Writes UTF-8 text as a JSON string.
pub(super) fn write_string(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            0..0x20 => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

/// Builds the tree of a text that [`json`] has validated.
pub fn parse(text: &[u8]) -> Item<'_> {
    Parser { rest: text }.item(false)
}

struct Parser<'a> {
    rest: &'a [u8],
}

impl<'a> Parser<'a> {
    fn item(&mut self, is_member: bool) -> Item<'a> {
        let start = self.rest;
        let mut name = Cow::default();
        self.whitespace();
        if is_member {
            name = crate::unquote(self.string()).unwrap_or_default();
            self.take_while(|byte| byte == b':' || byte.is_ascii_whitespace());
        }
        let prefix = Cow::Borrowed(&start[..start.len() - self.rest.len()]);
        let value = self.value();
        Item { name, value, prefix, suffix: self.whitespace(), order: 0 }
    }

    fn value(&mut self) -> Value<'a> {
        match self.rest.first() {
            Some(b'[') => Value::Array(self.container(false)),
            Some(b'{') => Value::Object(self.container(true)),
            Some(b'"') => Value::Scalar(self.string()),
            _ => Value::Scalar(self.take_while(|byte| {
                byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.')
            })),
        }
    }

    fn container(&mut self, is_object: bool) -> Container<'a> {
        let mut container = Container::default();
        self.take(1);
        if matches!(self.rest.trim_ascii_start().first(), Some(b']' | b'}')) {
            container.padding = self.whitespace();
            self.take(1);
            return container;
        }
        let mut is_last = false;
        while !is_last {
            let mut item = Item { order: container.next_order, ..self.item(is_object) };
            container.next_order += usize::from(is_object);
            is_last = self.take(1) != b",";
            if is_last {
                container.padding = std::mem::take(&mut item.suffix);
            }
            container.items.push(Box::new(item));
        }
        if is_object {
            // Cached keys save a cache miss for each comparison in a wide object.
            container.items.sort_by_cached_key(|item| item.name.clone());
        }
        container
    }

    /// Consumes a string, including its quotes.
    fn string(&mut self) -> &'a [u8] {
        self.take(paths::string_end(self.rest, 0))
    }

    fn whitespace(&mut self) -> &'a [u8] {
        self.take_while(|byte| byte.is_ascii_whitespace())
    }

    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(self.rest.iter().position(|byte| !accepts(*byte)).unwrap_or(self.rest.len()))
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length.min(self.rest.len()));
        self.rest = rest;
        taken
    }
}
