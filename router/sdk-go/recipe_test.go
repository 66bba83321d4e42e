package undb

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The host in the module's path belongs to another product. With GOPROXY=off, any attempt to look a module up is an error.
func TestTheManualsRecipeLooksNothingUp(t *testing.T) {
	root, err := filepath.Abs("../..")
	check(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs/develop/go-sdk.md"))
	if err != nil {
		t.Skip("the module is not in its repository")
	}
	block := func(language string) string {
		return string(regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindSubmatch(page)[1])
	}
	dir := t.TempDir()
	check(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(block("go")), 0o600))
	recipe := strings.ReplaceAll(block("sh"), "PATH/TO/CLONE", `"$CLONE"`)
	command := exec.Command("sh", "-ec", "go mod init example.com/app\n"+recipe+"go list -deps .")
	command.Dir = dir
	command.Env = append(os.Environ(), "CLONE="+root, "GOPROXY=off", "GONOPROXY=none", "GOSUMDB=off", "GOFLAGS=-mod=mod", "GOWORK=off")
	if output, err := command.CombinedOutput(); err != nil || !strings.Contains(string(output), "undb.io/sdk-go\n") {
		t.Fatalf("%v\n%s", err, output)
	}
}
