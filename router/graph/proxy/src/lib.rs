//! The graph proxy: openCypher over Bolt, and HTTP/JSON.
