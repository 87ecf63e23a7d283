//! Only the manifest of this package matters. It is a dev-dependency of all others, so released binaries do not get
//! the features that it asks for.
