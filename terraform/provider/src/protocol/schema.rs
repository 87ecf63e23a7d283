//! Which attributes a resource has.

#[derive(Debug, Clone)]
pub struct Schema {
    pub description: String,
    pub attributes: Vec<Attribute>,
}

#[derive(Debug, Clone)]
pub enum Type {
    Bool,
    Number,
    String,
    List(Box<Type>),
    /// A set of strings or numbers. Its value is a list.
    Set(Box<Type>),
    Map(Box<Type>),
    Object(Vec<Attribute>),
}

/// The last three flags only apply at the top level.
#[derive(Debug, Clone)]
pub struct Attribute {
    pub name: String,
    pub kind: Type,
    pub description: String,
    pub is_required: bool,
    pub is_optional: bool,
    pub is_sensitive: bool,
    pub is_computed: bool,
    pub is_write_only: bool,
    pub forces_replacement: bool,
}

impl Schema {
    pub fn new(description: &str, attributes: impl IntoIterator<Item = Attribute>) -> Self {
        Self { description: description.to_owned(), attributes: attributes.into_iter().collect() }
    }
}

impl Type {
    pub fn list(element: Self) -> Self {
        Self::List(element.into())
    }

    pub fn set(element: Self) -> Self {
        Self::Set(element.into())
    }

    pub fn map(element: Self) -> Self {
        Self::Map(element.into())
    }
}

impl Attribute {
    pub fn required(name: &str, kind: Type, description: &str) -> Self {
        Self { is_required: true, is_optional: false, ..Self::optional(name, kind, description) }
    }

    pub fn optional(name: &str, kind: Type, description: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            description: description.to_owned(),
            is_required: false,
            is_optional: true,
            is_sensitive: false,
            is_computed: false,
            is_write_only: false,
            forces_replacement: false,
        }
    }

    /// The provider sets it. It is unknown in the plan of a create, and keeps its value in that of an update.
    pub fn computed(name: &str, kind: Type, description: &str) -> Self {
        Self { is_computed: true, is_optional: false, ..Self::optional(name, kind, description) }
    }

    /// Hidden in Terraform's output, but not in its state.
    #[must_use]
    pub fn sensitive(self) -> Self {
        Self { is_sensitive: true, ..self }
    }

    /// Only the configuration has it: it is null in plans and states.
    #[must_use]
    pub fn write_only(self) -> Self {
        Self { is_write_only: true, ..self.sensitive() }
    }

    /// A change destroys the resource and creates another.
    #[must_use]
    pub fn forces_replacement(self) -> Self {
        Self { forces_replacement: true, ..self }
    }
}
