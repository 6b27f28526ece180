// Command cmd checks the packages of the module in the working directory with package lint.
package main

import (
	"errors"
	"fmt"
	"go/scanner"
	"io/fs"
	"os"
	"path/filepath"

	"statehouse.invalid/sdk/lint"
)

func main() {
	var mistakes []string
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}
		if path != "." && isOutsideModule(path) {
			return fs.SkipDir
		}
		report, err := lint.Check(path)
		mistakes = append(mistakes, report.Mistakes...)
		// The compiler reports mistakes of syntax, if the machine uses the package.
		if errors.As(err, new(scanner.ErrorList)) {
			return nil
		}
		return err
	})
	if err != nil {
		mistakes = append(mistakes, err.Error())
	}
	for _, mistake := range mistakes {
		fmt.Fprintln(os.Stderr, mistake)
	}
	if len(mistakes) > 0 {
		os.Exit(1)
	}
}

// isOutsideModule reports whether the pattern ./... would skip a folder.
func isOutsideModule(folder string) bool {
	name := filepath.Base(folder)
	_, err := os.Stat(filepath.Join(folder, "go.mod"))
	return err == nil || name[0] == '.' || name[0] == '_' || name == "testdata" || name == "vendor"
}
