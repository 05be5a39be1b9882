import com.google.protobuf.Timestamp;
import io.grpc.Status;
import java.sql.Array;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import tasks.v1.CreateTaskRequest;
import tasks.v1.ListTasksRequest;
import tasks.v1.Task;
import tasks.v1.UpdateTaskRequest;

/** Reads and writes tasks within one transaction. Closing the connection closes the statements. */
final class TaskStore {
  /** The limit that tasks.proto documents. */
  private static final int MAX_BATCH_ITEMS = 100;

  private final Connection database;

  TaskStore(Connection database) {
    this.database = database;
  }

  void createTable() throws SQLException {
    String columns =
        "name varchar PRIMARY KEY, title varchar, priority int, version int, created bigint";
    prepare("CREATE TABLE IF NOT EXISTS task (" + columns + ")").execute();
  }

  /** Errors name the title as titlePath, which is formatted with the index of the request. */
  List<Task> create(List<CreateTaskRequest> requests, String titlePath) throws SQLException {
    checkSize("requests", requests);
    PreparedStatement insert = prepare("INSERT INTO task VALUES (?, ?, ?, 1, ?)");
    List<Task> tasks = new ArrayList<>();
    for (CreateTaskRequest request : requests) {
      Task task = request.getTask();
      if (task.getTitle().isEmpty()) {
        throw Errors.invalid(String.format(titlePath, tasks.size()), "is required");
      }
      Authentication.authorize(request.getParent());
      String id = request.getTaskId();
      String name = request.getParent() + "/tasks/" + (id.isEmpty() ? UUID.randomUUID() : id);
      long now = Instant.now().getEpochSecond();
      bind(insert, name, task.getTitle(), task.getPriority(), now).addBatch();
      tasks.add(task.toBuilder().setName(name).setEtag("1").setCreateTime(time(now)).build());
    }
    insert.executeBatch();
    return tasks;
  }

  List<Task> get(List<String> names) throws SQLException {
    return find("SELECT * FROM task WHERE name = any(?)", names);
  }

  List<Task> list(ListTasksRequest request) throws SQLException {
    Authentication.authorize(request.getParent());
    String prefix = request.getParent() + "/";
    String after = request.getPageToken().isEmpty() ? prefix : request.getPageToken();
    String query = "SELECT * FROM task WHERE name > ? AND name < ? ORDER BY name LIMIT ?";
    return rows(prepare(query, after, prefix + "~", Math.max(request.getPageSize(), 1)));
  }

  List<Task> update(List<UpdateTaskRequest> requests) throws SQLException {
    checkSize("requests", requests);
    List<Task> tasks = new ArrayList<>();
    for (UpdateTaskRequest request : requests) {
      tasks.add(update(request.getTask(), request.getUpdateMask().getPathsList()));
    }
    return tasks;
  }

  void delete(List<String> names) throws SQLException {
    lock(names);
    prepare("DELETE FROM task WHERE name = any(?)", array(names)).execute();
  }

  private Task update(Task wanted, List<String> paths) throws SQLException {
    Task.Builder task = lock(List.of(wanted.getName())).get(0).toBuilder();
    if (!wanted.getEtag().isEmpty() && !wanted.getEtag().equals(task.getEtag())) {
      throw Errors.about(task.getName(), Status.ABORTED);
    }
    for (String path : paths) {
      switch (path) {
        case "title" -> task.setTitle(wanted.getTitle());
        case "priority" -> task.setPriority(wanted.getPriority());
        default -> throw Errors.invalid("update_mask", "has an unknown path");
      }
    }
    int version = Integer.parseInt(task.getEtag()) + 1;
    String statement = "UPDATE task SET title = ?, priority = ?, version = ? WHERE name = ?";
    prepare(statement, task.getTitle(), task.getPriority(), version, task.getName()).execute();
    return task.setEtag(String.valueOf(version)).build();
  }

  private List<Task> lock(List<String> names) throws SQLException {
    return find("SELECT * FROM task WHERE name = any(?) FOR UPDATE", names);
  }

  /** Returns a task for each name, in their order, or fails. */
  private List<Task> find(String query, List<String> names) throws SQLException {
    checkSize("names", names);
    names.forEach(Authentication::authorize);
    Map<String, Task> found = new HashMap<>();
    for (Task task : rows(prepare(query, array(names)))) {
      found.put(task.getName(), task);
    }
    for (String name : names) {
      if (!found.containsKey(name)) {
        throw Errors.about(name, Status.NOT_FOUND);
      }
    }
    return names.stream().map(found::get).toList();
  }

  private Array array(List<String> names) throws SQLException {
    return database.createArrayOf("varchar", names.toArray());
  }

  private PreparedStatement prepare(String text, Object... values) throws SQLException {
    return bind(database.prepareStatement(text), values);
  }

  private static PreparedStatement bind(PreparedStatement statement, Object... values)
      throws SQLException {
    for (int index = 0; index < values.length; index++) {
      statement.setObject(index + 1, values[index]);
    }
    return statement;
  }

  private static List<Task> rows(PreparedStatement query) throws SQLException {
    List<Task> tasks = new ArrayList<>();
    ResultSet row = query.executeQuery();
    while (row.next()) {
      tasks.add(
          Task.newBuilder()
              .setName(row.getString("name"))
              .setTitle(row.getString("title"))
              .setPriority(row.getInt("priority"))
              .setEtag(row.getString("version"))
              .setCreateTime(time(row.getLong("created")))
              .build());
    }
    return tasks;
  }

  private static Timestamp time(long epochSeconds) {
    return Timestamp.newBuilder().setSeconds(epochSeconds).build();
  }

  private static void checkSize(String field, List<?> items) {
    if (items.size() > MAX_BATCH_ITEMS) {
      throw Errors.invalid(field, "may have at most " + MAX_BATCH_ITEMS + " items");
    }
  }
}
