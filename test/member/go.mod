module github.com/cleatd/cleat/test/member

go 1.27.0
