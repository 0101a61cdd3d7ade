"""Two releases of an App. The new one adds a task. A result's note says which release has stored it."""

from receiver import App


def release(name, *tasks):
    app = App()

    def note(tx, event):
        tx.execute("INSERT INTO notes (task_key, said) VALUES (:key, :said)", {"key": event.key, "said": name})

    for task in tasks:
        app.task(task)(lambda: name)
        app.on(task)(note)
    return app


old = release("old", "jobs.known")
new = release("new", "jobs.known", "jobs.added")
