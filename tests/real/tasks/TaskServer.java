import com.google.protobuf.Empty;
import com.zaxxer.hikari.HikariDataSource;
import io.grpc.ServerInterceptors;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Executors;
import javax.sql.DataSource;
import tasks.v1.BatchCreateTasksRequest;
import tasks.v1.BatchCreateTasksResponse;
import tasks.v1.BatchDeleteTasksRequest;
import tasks.v1.BatchGetTasksRequest;
import tasks.v1.BatchGetTasksResponse;
import tasks.v1.BatchUpdateTasksRequest;
import tasks.v1.BatchUpdateTasksResponse;
import tasks.v1.CreateTaskRequest;
import tasks.v1.DeleteTaskRequest;
import tasks.v1.GetTaskRequest;
import tasks.v1.ListTasksRequest;
import tasks.v1.ListTasksResponse;
import tasks.v1.Task;
import tasks.v1.TasksGrpc;
import tasks.v1.UpdateTaskRequest;

/** Serves tasks.proto on the loopback, one transaction a call. Usage: TaskServer PORT JDBC-URL */
public final class TaskServer extends TasksGrpc.TasksImplBase {
  /** More than the pool's 10 connections, so the database is the bottleneck. */
  private static final int THREADS = 32;

  private interface Transaction<T> {
    T run(TaskStore store) throws SQLException;
  }

  private final DataSource pool;

  private TaskServer(DataSource pool) {
    this.pool = pool;
  }

  public static void main(String[] arguments)
      throws IOException, InterruptedException, SQLException {
    var pool = new HikariDataSource();
    pool.setJdbcUrl(arguments[1]);
    pool.setAutoCommit(false);
    try (Connection database = pool.getConnection()) {
      new TaskStore(database).createTable();
      database.commit();
    }
    var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
    NettyServerBuilder.forAddress(address)
        .executor(Executors.newFixedThreadPool(THREADS))
        .addService(ServerInterceptors.intercept(new TaskServer(pool), new Authentication()))
        .build()
        .start()
        .awaitTermination();
  }

  @Override
  public void createTask(CreateTaskRequest request, StreamObserver<Task> caller) {
    answer(caller, store -> store.create(List.of(request), "task.title").get(0));
  }

  @Override
  public void getTask(GetTaskRequest request, StreamObserver<Task> caller) {
    answer(caller, store -> store.get(List.of(request.getName())).get(0));
  }

  @Override
  public void updateTask(UpdateTaskRequest request, StreamObserver<Task> caller) {
    answer(caller, store -> store.update(List.of(request)).get(0));
  }

  @Override
  public void deleteTask(DeleteTaskRequest request, StreamObserver<Empty> caller) {
    delete(List.of(request.getName()), caller);
  }

  @Override
  public void listTasks(ListTasksRequest request, StreamObserver<ListTasksResponse> caller) {
    answer(caller, store -> {
      List<Task> page = store.list(request);
      String token = page.isEmpty() ? "" : page.get(page.size() - 1).getName();
      return ListTasksResponse.newBuilder().addAllTasks(page).setNextPageToken(token).build();
    });
  }

  @Override
  public void batchCreateTasks(
      BatchCreateTasksRequest request, StreamObserver<BatchCreateTasksResponse> caller) {
    answer(caller, store -> {
      List<Task> tasks = store.create(request.getRequestsList(), "requests[%d].task.title");
      return BatchCreateTasksResponse.newBuilder().addAllTasks(tasks).build();
    });
  }

  @Override
  public void batchGetTasks(
      BatchGetTasksRequest request, StreamObserver<BatchGetTasksResponse> caller) {
    answer(caller, store -> {
      List<Task> tasks = store.get(request.getNamesList());
      return BatchGetTasksResponse.newBuilder().addAllTasks(tasks).build();
    });
  }

  @Override
  public void batchUpdateTasks(
      BatchUpdateTasksRequest request, StreamObserver<BatchUpdateTasksResponse> caller) {
    answer(caller, store -> {
      List<Task> tasks = store.update(request.getRequestsList());
      return BatchUpdateTasksResponse.newBuilder().addAllTasks(tasks).build();
    });
  }

  @Override
  public void batchDeleteTasks(BatchDeleteTasksRequest request, StreamObserver<Empty> caller) {
    delete(request.getNamesList(), caller);
  }

  private void delete(List<String> names, StreamObserver<Empty> caller) {
    answer(caller, store -> {
      store.delete(names);
      return Empty.getDefaultInstance();
    });
  }

  private <T> void answer(StreamObserver<T> caller, Transaction<T> transaction) {
    // Closing the connection rolls back what is not committed.
    try (Connection database = pool.getConnection()) {
      T reply = transaction.run(new TaskStore(database));
      database.commit();
      caller.onNext(reply);
      caller.onCompleted();
    } catch (StatusRuntimeException error) {
      caller.onError(error);
    } catch (SQLException error) {
      caller.onError(Errors.fromSql(error));
    }
  }
}
