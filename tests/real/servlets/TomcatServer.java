import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.connector.Connector;
import org.apache.catalina.startup.Tomcat;
import org.apache.coyote.http2.Http2Protocol;

/** Serves {@link Feed} on Tomcat 10, with its default HTTP/2 settings. Usage: TomcatServer PORT */
public final class TomcatServer extends HttpServlet {
  private static final long serialVersionUID = 1;

  @Override
  protected void doPost(HttpServletRequest request, HttpServletResponse response)
      throws IOException {
    Map<String, String> trailers = new HashMap<>();
    response.setTrailerFields(() -> trailers);
    response.setContentType(Feed.CONTENT_TYPE);
    Feed.serve(request.getRequestURI(), request.getInputStream(), response.getOutputStream());
    trailers.put("grpc-status", "0");
  }

  public static void main(String[] args) throws LifecycleException {
    Connector connector = new Connector();
    connector.setProperty("address", Feed.HOST);
    connector.setPort(Integer.parseInt(args[0]));
    connector.addUpgradeProtocol(new Http2Protocol());
    Tomcat tomcat = new Tomcat();
    tomcat.setConnector(connector);
    tomcat.addContext("", null);
    tomcat.addServlet("", "feed", new TomcatServer()).addMapping("/");
    tomcat.start();
    tomcat.getServer().await();
  }
}
