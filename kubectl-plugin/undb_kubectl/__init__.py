"""`kubectl undb`: runs `undb` commands, opens the console and collects support bundles, all through kubectl."""
